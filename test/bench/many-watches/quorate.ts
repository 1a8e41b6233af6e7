import { setTimeout as sleep } from 'node:timers/promises';
import { eventually } from '../../support/eventually.js';
import type { Processes } from '../speed/processes.js';
import { QuorateCluster } from '../speed/quorate.js';
import { PUTS_PER_SECOND, type WatchedStore } from './store.js';

export async function startQuorate(processes: Processes, size: number): Promise<WatchedStore> {
  const cluster = await QuorateCluster.start(processes, `nodes-${size}`, { size });
  const watcher = await cluster.connect();
  const watches: AsyncIterable<unknown>[] = [];
  let delaysMs: number[] = [];
  let written = 0;

  async function follow(user: number, onResolved: () => void): Promise<void> {
    const watch = watcher.watch({ prefix: `user/${user}/` });
    watches.push(watch);
    for await (const change of watch) {
      if (change.type === 'resolved') onResolved();
      if (change.type === 'put')
        delaysMs.push(performance.now() - Number(Buffer.from(change.value).toString()));
    }
  }

  // Compiles the code of writes before anything is measured.
  await cluster.kv.putMany(
    Array.from({ length: 5_000 }, (_, i) => [`other/${i}`, Buffer.from('x')] as const),
  );
  return {
    name: 'Quorate',
    pids: [...cluster.pids, process.pid],
    scan(users) {
      let next = 0;
      const caller = async (): Promise<void> => {
        while (next < users)
          for await (const entry of watcher.scan({ prefix: `user/${next++}/` })) void entry;
      };
      return Promise.all(Array.from({ length: 64 }, caller));
    },
    open: (users) =>
      Promise.all(
        Array.from(
          { length: users },
          (_, user) => new Promise<void>((resolve) => void follow(user, resolve)),
        ),
      ),
    async write(users, puts) {
      delaysMs = [];
      for (let i = 0; i < puts; i++) {
        void cluster.kv.put(
          `user/${(i * 7_919) % users}/${written++}`,
          Buffer.from(`${performance.now()}`),
        );
        await sleep(1_000 / PUTS_PER_SECOND);
      }
      await eventually('all puts are delivered', () => delaysMs.length >= puts);
      return delaysMs;
    },
    closeWatches: () =>
      Promise.all(watches.splice(0).map(async (watch) => watch[Symbol.asyncIterator]().return?.())),
    stop: () => watcher.close().then(() => cluster.stop()),
  };
}
