import { execFile } from 'node:child_process';
import { cpSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { NO_FAULT_SETTINGS, type FaultSettings } from '../../src/wire/messages/reports.js';
import { eventually } from '../support/processes.js';
import { ReleasedCluster } from './released-cluster.js';
import type { TappedStream } from './wire-tap.js';

const run = promisify(execFile);
/** A horizon stays two minutes behind the clock, and is looked for once a minute. */
const HORIZONS_WITHIN_MS = 400_000;

/** Makes the release's nodes and clients send every kind of message, and returns the traffic. */
export async function tapRelease(checkout: string, release: string): Promise<TappedStream[]> {
  const folder = mkdtempSync(join(tmpdir(), 'quorate-record-'));
  try {
    await using cluster = await ReleasedCluster.start(checkout, folder, 4);
    const kvctl = async (...words: string[]): Promise<void> => {
      const program = join(checkout, 'dist', 'cli', 'kvctl.js');
      await run(process.execPath, [program, '--endpoints', cluster.endpoints, ...words]);
    };
    const from = performance.now();
    await useSdk(checkout, release, cluster.endpoints);
    await kvctl('bench', '--workload', 'A', '--records', '200', '--operations', '1000');
    await eventually(
      'fences move',
      () => cluster.nodes.some(({ log }) => log.includes('horizon.moved')),
      HORIZONS_WITHIN_MS,
    );
    console.error(`Fences moved after ${Math.round((performance.now() - from) / 1_000)} s.`);

    // A replica that is down gets hints, held by another replica if the coordinator is not one.
    // Anti-entropy finds the missed writes too.
    await cluster.node('n4').stop();
    for (let i = 0; i < 40; i++) {
      await cluster.ask('n1', (node) => node.put(Buffer.from(`owed/${i}`), Buffer.from('x')));
    }
    await kvctl('bench', '--records', '300', '--operations', '300', '--prefix', 'missed/');
    cluster.node('n4').launch();
    await cluster.serving();
    await kvctl('repair');

    // Nodes that cannot reach another ask each other whether they can.
    await setFaults(cluster, ['n1', 'n3', 'n4'], { dropTo: ['n2'] });
    await eventually('n1 suspects n2', async () => {
      const { members } = await cluster.ask('n1', (node) => node.status());
      return members.some(({ nodeId, status }) => nodeId === 'n2' && status !== 'alive');
    });
    await setFaults(cluster, ['n1', 'n3', 'n4'], {});

    // A node that has lost its disk is rebuilt, and copies the promises of abandoned rounds.
    await cluster.node('n3').stop('SIGKILL');
    rmSync(join(folder, 'n3'), { recursive: true });
    await setFaults(cluster, ['n1'], { dropTo: ['n2', 'n4'] });
    const givenUp = Array.from({ length: 20 }, (_, i) =>
      cluster.ask('n1', (node) =>
        node.put(Buffer.from(`given-up/${i}`), Buffer.from('x'), { consistency: 'LINEARIZABLE' }),
      ),
    );
    await Promise.allSettled(givenUp);
    cluster.node('n3').launch();
    await setFaults(cluster, ['n1'], {});
    await cluster.serving();
    await useSdk(checkout, release, cluster.endpoints);
    return cluster.taps.flatMap(({ streams }) => streams);
  } finally {
    rmSync(folder, { recursive: true, force: true });
  }
}

function setFaults(
  cluster: ReleasedCluster,
  ids: readonly string[],
  faults: Partial<FaultSettings>,
): Promise<unknown> {
  const all = { ...NO_FAULT_SETTINGS, ...faults };
  return Promise.all(ids.map((id) => cluster.ask(id, (node) => node.setFaults(all))));
}

/** The programs find the SDK by the name of its package, so they have to lie in the checkout. */
async function useSdk(checkout: string, release: string, endpoints: string): Promise<void> {
  const there = join(checkout, 'dist', 'released-programs');
  cpSync(import.meta.dirname, there, { recursive: true });
  try {
    await run(process.execPath, [join(there, release, 'sdk.js'), endpoints]);
  } finally {
    rmSync(there, { recursive: true });
  }
}
