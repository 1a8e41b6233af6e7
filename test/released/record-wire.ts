import { execFile } from 'node:child_process';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { NO_FAULT_SETTINGS, type FaultSettings } from '../../src/wire/messages/reports.js';
import { eventually } from '../support/eventually.js';
import { kvctlOk } from '../support/kvctl.js';
import { freePorts } from '../support/ports.js';
import type { ProcessCluster } from '../support/process-cluster.js';
import { createReleasedCluster } from './released-cluster.js';
import { kvctlOf } from './checkout.js';
import { WireTap, type TappedStream } from './wire-tap.js';

const run = promisify(execFile);
/** A horizon stays two minutes behind the clock, and advances at most once a minute. */
const HORIZONS_WITHIN_MS = 400_000;

/** Makes the release's nodes and clients send every kind of message, and returns the traffic. */
export async function tapRelease(checkout: string): Promise<TappedStream[]> {
  await using cluster = await createReleasedCluster(checkout, 4);
  const endpoints = cluster.endpoints.join();
  const options = { program: kvctlOf(checkout), endpoints: cluster.endpoints };
  const taps = await tapNodes(cluster);
  try {
    await cluster.launch();
    const from = performance.now();
    await useSdk(checkout, endpoints);
    await kvctlOk('bench --workload A --records 200 --operations 1000', options);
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
      await cluster.node('n1').ask((node) => node.put(Buffer.from(`owed/${i}`), Buffer.from('x')));
    }
    await kvctlOk('bench --records 300 --operations 300 --prefix missed/', options);
    cluster.node('n4').launch();
    await cluster.ready();
    await kvctlOk('repair', options);

    // Nodes that cannot reach another ask each other whether they can.
    await setFaults(cluster, ['n1', 'n3', 'n4'], { dropTo: ['n2'] });
    await eventually('n1 suspects n2', async () => {
      const { members } = await cluster.node('n1').status();
      return members.some(({ nodeId, status }) => nodeId === 'n2' && status !== 'alive');
    });
    await setFaults(cluster, ['n1', 'n3', 'n4'], {});

    // A node that has lost its disk is rebuilt, and copies the promises of abandoned rounds.
    await cluster.node('n3').stop('SIGKILL');
    rmSync(join(cluster.folder, 'n3'), { recursive: true });
    await setFaults(cluster, ['n1'], { dropTo: ['n2', 'n4'] });
    const givenUp = Array.from({ length: 20 }, (_, i) =>
      cluster
        .node('n1')
        .ask((node) =>
          node.put(Buffer.from(`given-up/${i}`), Buffer.from('x'), { consistency: 'LINEARIZABLE' }),
        ),
    );
    await Promise.allSettled(givenUp);
    cluster.node('n3').launch();
    await setFaults(cluster, ['n1'], {});
    await cluster.ready();
    await useSdk(checkout, endpoints);
    return taps.flatMap(({ streams }) => streams);
  } finally {
    for (const tap of taps) tap.close();
  }
}

/** Puts a tap at each node's address, and lets the node listen on another port behind it. */
async function tapNodes({ nodes }: ProcessCluster): Promise<WireTap[]> {
  const ports = nodes.map(({ endpoint }) => Number(endpoint.split(':')[1]));
  const spare = await freePorts(2 * nodes.length);
  const hidden = spare.filter((port) => !ports.includes(port));
  const taps = nodes.map((node, i) => {
    node.args = [...node.args, '--listen', `127.0.0.1:${hidden[i]}`];
    return new WireTap(ports[i] as number, hidden[i] as number);
  });
  await Promise.all(taps.map((tap) => tap.open()));
  return taps;
}

function setFaults(
  cluster: ProcessCluster,
  ids: readonly string[],
  faults: Partial<FaultSettings>,
): Promise<unknown> {
  const all = { ...NO_FAULT_SETTINGS, ...faults };
  return Promise.all(ids.map((id) => cluster.node(id).ask((node) => node.setFaults(all))));
}

/** Runs the release's own copy of the program in sdk/. */
async function useSdk(checkout: string, endpoints: string): Promise<void> {
  await run(process.execPath, [join(checkout, 'dist/test/released/sdk/main.js'), endpoints]);
}
