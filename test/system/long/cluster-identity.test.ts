// A "place" is an index into `ports`, and so stands for an address. The second test continues with
// the nodes of the first.

import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { connect } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';

let folder: string;
let ports: number[];
const running: NodeProcess[] = [];

/** Two clusters that differ only in their addresses, as copied examples do. */
const ours = [0, 1, 2];
const theirs = [3, 4, 5];

/** Six processes start at once, which takes long on a busy machine. */
const START_MS = 100_000;
const TIMEOUT_MS = 300_000;

const addressOf = (place: number): string => `127.0.0.1:${ports[place] ?? 0}`;

/**
 * Starts a node with the id `id`. `places` has the addresses of n1, n2 and n3 in its member list.
 */
function launch(data: string, id: string, places: readonly number[]): NodeProcess {
  const list = places.map((place, i) => `n${i + 1}=${addressOf(place)}`);
  const args = ['--node', id, '--members', list.join(','), '--data', join(folder, data)];
  const node = new NodeProcess(id, addressOf(places[Number(id.slice(1)) - 1] ?? 0), args);
  node.launch();
  running.push(node);
  return node;
}

const statusOf = (node: NodeProcess) => node.status().catch(() => undefined);

async function untilServing(node: NodeProcess, peers = 2): Promise<void> {
  const holds = async (): Promise<boolean> => {
    const status = await statusOf(node);
    const connected = status?.peers.filter(({ state }) => state === 'connected') ?? [];
    return (
      status?.state === 'serving' && status.clusterIdentity !== '' && connected.length === peers
    );
  };
  await eventually(`${node.id} at ${node.endpoint} serves`, holds, START_MS);
}

/** Starts a cluster, and stores `name` under the key `whose`. */
async function startThree(name: string, places: readonly number[]): Promise<NodeProcess[]> {
  const nodes = ['n1', 'n2', 'n3'].map((id) => launch(`${name}-${id}`, id, places));
  for (const node of nodes) await untilServing(node);
  await using kv = await connect({ endpoints: [addressOf(places[0] ?? 0)] });
  await kv.put('whose', name, { consistency: 'ALL' });
  return nodes;
}

beforeAll(async () => {
  folder = tempFolder();
  ports = await freePorts(7);
});

afterAll(async () => {
  await Promise.all(running.map((node) => node.stop('SIGKILL')));
});

describe('a node that is started with wrong addresses', { timeout: TIMEOUT_MS }, () => {
  test('is refused by the other cluster, and both clusters keep their data', async () => {
    const ourNodes = await startThree('ours', ours);
    const theirNodes = await startThree('theirs', theirs);
    const incarnations = async () => {
      const states = await Promise.all([...ourNodes, ...theirNodes.slice(0, 2)].map(statusOf));
      return states.map((status) => `${status?.state} ${status?.incarnation}`);
    };
    const before = await incarnations();

    await theirNodes[2]?.stop('SIGTERM');
    // Their n3 restarts at its own address, but with our addresses for n1 and n2.
    const crossed = launch('theirs-n3', 'n3', [0, 1, 5]);
    // The wrong cluster refuses the node, and its own cluster tells it the right addresses.
    await untilServing(crossed);
    expect(crossed.log).toMatch(
      /belongs to a different cluster than node n3, though both are called/,
    );
    expect(await incarnations()).toEqual(before);
    for (const [place, name] of [
      [0, 'ours'],
      [2, 'ours'],
      [3, 'theirs'],
      [5, 'theirs'],
    ] as const) {
      await using kv = await connect({ endpoints: [addressOf(place)] });
      expect(await kv.get('whose', { consistency: 'ALL' })).toBe(name);
    }

    await using mixed = await connect({ endpoints: [addressOf(0), addressOf(4)] });
    await eventually('the SDK refuses one of them', () => mixed.cluster().refused.length === 1);
    expect(mixed.cluster().refused[0]?.code).toBe('WRONG_CLUSTER');
  });

  test('with the id of a running member is refused, logs that, and does no harm', async () => {
    const [n1, n2] = running;
    if (n1 === undefined || n2 === undefined) throw new Error('the first test has not run');
    const incarnation = (await statusOf(n1))?.incarnation;
    // A second n1, with an empty folder and an address of its own.
    const duplicate = launch('copied-unit', 'n1', [6, 1, 2]);
    await eventually('it says why it waits', async () => {
      const status = await statusOf(duplicate);
      return status?.reason.includes(`n1 is already serving at ${n1.endpoint}`) === true;
    });
    expect((await statusOf(duplicate))?.state).toBe('waiting');
    expect(n2.log.match(/a second process claims to be n1, and is refused/g)).toHaveLength(1);
    // The duplicate must not replace the real member during that member's restart.
    await n1.stop('SIGTERM');
    n1.launch();
    await untilServing(n1);
    expect((await statusOf(n1))?.incarnation).toBe(incarnation);
    expect((await statusOf(duplicate))?.state).toBe('waiting');

    // Once the real member is gone for good, the duplicate counts as that member, with a new
    // address and an empty disk.
    await n1.stop('SIGTERM');
    await duplicate.stop('SIGTERM');
    duplicate.launch();
    await untilServing(duplicate);
    await using kv = await connect({ endpoints: [addressOf(6)] });
    expect(await kv.get('whose', { consistency: 'ALL' })).toBe('ours');
  });
});
