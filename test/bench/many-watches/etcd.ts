import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { ROOT } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { GOPATH } from '../speed/etcd.js';
import type { Processes } from '../speed/processes.js';
import { PUTS_PER_SECOND, type WatchedStore } from './store.js';

export async function startEtcd(processes: Processes, size: number): Promise<WatchedStore> {
  const program = join(processes.folder, 'driver');
  const source = join(ROOT, 'test/bench/many-watches/etcd-watches.go');
  execFileSync('go', ['build', '-ldflags=-s -w', '-o', program, source], {
    env: { ...process.env, GO111MODULE: 'off', GOPATH },
  });
  const urls = (await freePorts(2 * size)).map((port) => `http://127.0.0.1:${port}`);
  const peerUrls = urls.splice(size);
  const nodes = urls.map((url, at) => {
    const settings = {
      name: `e${at}`,
      'data-dir': join(processes.folder, `etcd-${size}-${at}`),
      'listen-client-urls': url,
      'advertise-client-urls': url,
      'listen-peer-urls': peerUrls[at],
      'initial-advertise-peer-urls': peerUrls[at],
      'initial-cluster': peerUrls.map((peer, i) => `e${i}=${peer}`).join(','),
      logger: 'zap',
      'log-level': 'error',
    };
    const args = Object.entries(settings).map(([flag, value]) => `--${flag}=${value}`);
    return processes.launch(settings.name, 'etcd', args, { stdio: ['ignore', 'ignore', 'pipe'] });
  });
  const driver = processes.launch('the driver of etcd', program, urls, { stdio: 'pipe' });
  const answers = createInterface(driver.child.stdout as NodeJS.ReadableStream);
  const all = [driver, ...nodes];

  async function ask(operation: string, users = 0, puts = 0): Promise<number[]> {
    driver.child.stdin?.write(
      `${JSON.stringify({ operation, users, puts, rate: PUTS_PER_SECOND })}\n`,
    );
    const [line] = await Promise.race([once(answers, 'line'), processes.broken]);
    return JSON.parse(line as string) as number[];
  }

  // A linearizable read waits until the cluster has a leader.
  await ask('scan', 1);
  return {
    name: 'etcd',
    pids: all.map(({ pid }) => pid),
    scan: (users) => ask('scan', users),
    open: (users) => ask('open', users),
    write: (users, puts) => ask('write', users, puts),
    closeWatches: () => ask('close'),
    stop: () => Promise.all(all.map((one) => processes.stop(one, 'SIGKILL'))),
  };
}
