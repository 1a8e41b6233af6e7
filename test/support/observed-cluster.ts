import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Settings } from '../../cli/settings.js';
import type { Member } from '../../src/core/cluster/placement.js';
import { DEFAULT_TEMPO } from '../../src/core/tempo.js';
import { systemClock } from '../../src/io/ports/clock.js';
import { memoryStoreOpener } from '../../src/io/memory-store.js';
import { StoreError, type StoreBatch, type StoreOpener } from '../../src/io/ports/store.js';
import { runNode, type NodeOptions, type RunningNode } from '../../src/node/run-node.js';
import { InjectedFaults } from '../../src/wire/links/link-faults.js';
import type { FaultSettings } from '../../src/wire/messages/reports.js';
import { eventually, freePorts, KVCTL } from './processes.js';

/** A node in this process. Its disk is in memory, and can be made slow, hung or full. */
class StageNode {
  syncMs = 0;
  isFull = false;
  isHung = false;
  disk = memoryStoreOpener();
  running!: RunningNode;
  readonly #faults = new InjectedFaults();

  constructor(
    private readonly at: number,
    private readonly members: Member[],
    private readonly data: string,
  ) {}

  async start(more: Partial<NodeOptions> = {}): Promise<void> {
    const { members, data } = this;
    const { id, address } = members[this.at] as Member;
    this.running = await runNode({
      cluster: 'test',
      node: id,
      members,
      data,
      replication: 3,
      maxDriftMs: 500,
      maxValueBytes: 2 ** 20,
      tempo: { ...DEFAULT_TEMPO, gossipMs: 500 },
      listen: { host: '127.0.0.1', port: Number(address.split(':')[1]) },
      graceMs: 0,
      unsafeFaults: true,
      replaced: { clock: systemClock, opener: this.#opener(), faults: this.#faults },
      ...more,
    });
  }

  inject(faults: Partial<FaultSettings>): void {
    this.#faults.settings = { ...this.#faults.settings, ...faults };
  }

  #opener(): StoreOpener {
    const open: StoreOpener['open'] = async () => {
      const store = await this.disk.open();
      const batch = store.batch.bind(store);
      return Object.assign(store, { batch: () => this.#hindered(batch()) });
    };
    return { ...this.disk, open, hasRoom: async () => !this.isFull };
  }

  #hindered(batch: StoreBatch): StoreBatch {
    const commit = batch.commit.bind(batch);
    batch.commit = async (options) => {
      if (this.isFull) throw new StoreError('full', 'no space left on device');
      if (this.syncMs > 0) await sleep(this.syncMs);
      while (this.isHung) await sleep(50);
      await commit(options);
    };
    return batch;
  }
}

export type Stage = Awaited<ReturnType<typeof startStage>>;

/** Three nodes that serve. */
export async function startStage(options: Partial<NodeOptions> = {}) {
  const folder = mkdtempSync(join(tmpdir(), 'quorate-observe-'));
  const endpoints = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
  const members = endpoints.map((address, at) => ({ id: `n${at + 1}`, address, zone: `z${at}` }));
  const nodeAt = (at: number) => new StageNode(at, members, folder);
  const nodes = [nodeAt(0), nodeAt(1), nodeAt(2)] as const;
  await Promise.all(nodes.map((node) => node.start(options)));
  for (const { running } of nodes) {
    await eventually(
      'the node serves',
      async () => {
        const { state, peers, clusterIdentity } = await running.status();
        return (
          state === 'serving' &&
          clusterIdentity !== '' &&
          peers.every((peer) => peer.state === 'connected')
        );
      },
      50_000,
    );
  }
  return {
    nodes,
    endpoints,
    settings: settingsFor(endpoints),
    async [Symbol.asyncDispose]() {
      for (const node of nodes) node.isHung = false;
      await Promise.all(nodes.map(({ running }) => running.stop()));
      rmSync(folder, { recursive: true });
    },
  };
}

export function settingsFor(endpoints: readonly string[], timeoutMs = 20_000): Settings {
  const unset = { consistency: undefined, output: undefined, zone: undefined };
  return { endpoints, timeoutMs, statusTimeoutMs: timeoutMs, ...unset };
}

export function kvctl(
  endpoints: readonly string[],
  words: string,
): Promise<{ code: unknown; stdout: string; stderr: string }> {
  const args = [KVCTL, '--endpoints', endpoints.join(), ...words.split(' ')];
  return new Promise((resolve) => {
    execFile(process.execPath, args, (error, stdout, stderr) =>
      resolve({ code: error?.code ?? 0, stdout, stderr }),
    );
  });
}
