import type { Kv } from '../../../src/index.js';
import { runCallers } from '../speed/callers.js';
import { sum } from '../speed/measured.js';
import type { Processes } from '../speed/processes.js';
import { TIMEOUT_MS } from '../speed/quorate-store.js';
import { QuorateCluster, type QuorateOptions } from '../speed/quorate.js';
import { VALUE_BYTES } from '../speed/rows.js';
import type { Data, Seen } from '../speed/task.js';
import { tell } from '../speed/turns.js';
import { loadKeys, type OpenWorkload, type Workload } from './workloads.js';

/** A workload that is ready to run on all clusters of an entrant at once. */
export interface Load {
  readonly pids: readonly number[];
  run(durationMs: number): Promise<Pick<Seen, 'operations' | 'errors'>>;
  stop(): Promise<unknown>;
}

/** One side of a comparison: a cluster, or several equal clusters that are measured together. */
export class Entrant {
  private constructor(
    private readonly name: string,
    private readonly clusters: readonly QuorateCluster[],
    /** What each cluster holds. */
    private readonly data: Data,
  ) {}

  static async start(
    processes: Processes,
    name: string,
    options: QuorateOptions & { readonly keysPerNode: number; readonly count?: number },
  ): Promise<Entrant> {
    const data = { keys: options.size * options.keysPerNode, valueBytes: VALUE_BYTES };
    const clusters: QuorateCluster[] = [];
    while (clusters.length < (options.count ?? 1)) {
      const cluster = await QuorateCluster.start(processes, `${name}-${clusters.length}`, options);
      await loadKeys(cluster.kv.with({ timeoutMs: TIMEOUT_MS }), data);
      clusters.push(cluster);
    }
    return new Entrant(name, clusters, data);
  }

  async open(workload: Workload): Promise<Load> {
    const loads = await Promise.all(this.clusters.map((one) => this.#openOn(one, workload)));
    return {
      pids: loads.flatMap(({ pids }) => pids),
      async run(durationMs) {
        const seen = await Promise.all(loads.map((load) => load.run(durationMs)));
        return {
          operations: sum(seen.map(({ operations }) => operations)),
          errors: sum(seen.map(({ errors }) => errors)),
        };
      },
      stop: () => Promise.all(loads.map((load) => load.stop())),
    };
  }

  async stop(): Promise<void> {
    await Promise.all(this.clusters.map((cluster) => cluster.stop()));
  }

  async #openOn(cluster: QuorateCluster, workload: Workload): Promise<Load> {
    const { name, data } = this;
    const { pids } = cluster;
    const callers = workload.callers * pids.length;
    const kvs: Kv<Uint8Array>[] = [cluster.kv];
    while (kvs.length < (workload.connections ?? 0) * pids.length)
      kvs.push(await cluster.connect());
    const opened: OpenWorkload[] = [];
    for (const kv of kvs)
      opened.push(await workload.open({ kv: kv.with({ timeoutMs: TIMEOUT_MS }), data, callers }));
    return {
      pids,
      async run(durationMs) {
        const seen = await runCallers(callers, durationMs, (caller) =>
          (opened[caller % opened.length] as OpenWorkload).operate(caller),
        );
        if (seen.errors > 0) tell(`${name}, ${workload.title}: ${seen.firstError}`);
        return seen;
      },
      async stop() {
        for (const { stop } of opened) await stop?.();
        await Promise.all(kvs.slice(1).map((kv) => kv.close()));
      },
    };
  }
}
