import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { openUnaryClient, type UnaryClient } from '../../../src/wire/client/unary-client.js';
import { NO_FAULT_SETTINGS, type FaultSettings } from '../../../src/wire/messages/reports.js';
import type { Processes } from '../speed/processes.js';
import { QuorateCluster, type QuorateOptions } from '../speed/quorate.js';

export const NODES = [0, 1, 2];
export const FAULTS = ['none', 'killed', 'frozen', 'cut', 'disk', 'slowed'] as const;
export type Fault = (typeof FAULTS)[number];
export const SLOWED_BY_MS = 200;

/** Three nodes, with methods that inject faults. */
export class FaultyCluster {
  readonly #admins: readonly UnaryClient[];

  private constructor(readonly cluster: QuorateCluster) {
    this.#admins = cluster.endpoints.map((at) => openUnaryClient(at, { timeoutMs: 30_000 }));
  }

  static async start(
    processes: Processes,
    build: Pick<QuorateOptions, 'checkout'> = {},
  ): Promise<FaultyCluster> {
    const pipe = join(processes.folder, 'pipe');
    execFileSync('mkfifo', [pipe]);
    const env = {
      QUORATE_UNSAFE_FAULTS: 'true',
      HANG_PIPE: pipe,
      NODE_OPTIONS: `--import ${new URL('hang-disk.js', import.meta.url).href}`,
    };
    return new FaultyCluster(
      await QuorateCluster.start(processes, 'failover', { ...build, size: 3, env }),
    );
  }

  /** Resolves with the function that ends the fault. */
  async begin(fault: Fault, victim: number): Promise<() => unknown> {
    const { cluster } = this;
    const signal = (name: NodeJS.Signals) => process.kill(cluster.pids[victim] as number, name);
    switch (fault) {
      case 'none':
        return () => {};
      case 'killed':
        await cluster.kill(victim);
        return () => cluster.restart(victim, 'SIGKILL');
      case 'frozen':
        signal('SIGSTOP');
        return () => signal('SIGCONT');
      case 'disk':
        signal('SIGUSR2');
        return () => signal('SIGUSR2');
      case 'cut': {
        // Clients still reach the node. Otherwise it would look the same as a frozen node.
        const others = NODES.filter((at) => at !== victim).map((at) => `n${at + 1}`);
        return this.inject([victim], { dropTo: others, dropFrom: others });
      }
      case 'slowed':
        return this.inject([victim], { delayMs: SLOWED_BY_MS });
    }
  }

  /** Resolves with the function that ends the faults. */
  async inject(nodes: readonly number[], faults: Partial<FaultSettings>): Promise<() => unknown> {
    const set = (to: FaultSettings) =>
      Promise.all(nodes.map((at) => (this.#admins[at] as UnaryClient).setFaults(to)));
    await set({ ...NO_FAULT_SETTINGS, ...faults });
    return () => set(NO_FAULT_SETTINGS);
  }

  /** How many calls the nodes have hedged. */
  async hedges(): Promise<number> {
    const states = await Promise.all(this.#admins.map((admin) => admin.status()));
    return states.reduce((sum, { load }) => sum + (load?.hedges ?? 0), 0);
  }

  async stop(): Promise<void> {
    for (const admin of this.#admins) admin.close();
    await this.cluster.stop();
  }
}
