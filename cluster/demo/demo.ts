import { randomBytes } from 'node:crypto';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import { play, type DemoNode } from './demo-play.js';
import { placesOf } from '../state/layout.js';
import { down, up, wipe } from '../lifecycle.js';
import { heal } from '../network.js';
import { isThere, openClient, viewNodes } from '../node-view.js';
import { Problem } from '../problem.js';
import { readState, type ClusterState } from '../state/state.js';
import { quietly, SCRIPT, type Workplace } from '../state/workplace.js';
import { interruption } from '../../cli/process/interruption.js';
import { idsOf } from '../../src/core/members/member-list.js';

const ANSWER_WITHIN_MS = 10_000;
const LOOK_WITHIN_MS = 1_000;
const PAGE = 1_000;

/**
 * Implements `npm run cluster -- demo`: isolates one of three local nodes while keys are written,
 * and shows how it falls behind and catches up.
 *
 * However the demo ends, it restores the previous state: the network, the keys, which nodes are
 * running, and whether a cluster exists at all.
 */
export async function demo(at: Workplace): Promise<void> {
  const quiet = quietly(at);
  const before = readState(at.stateFolder);
  if (before !== undefined) await refuseUnfit(at, before);
  const asleep = before ? idsOf(placesOf(before)).filter((id) => !isThere(before, id)) : [];
  try {
    using stopped = interruption('once', () => new Problem('Interrupted. Everything is restored.'));
    await playOn(await up(quiet, {}), at, stopped.signal);
  } finally {
    if (before === undefined) {
      // There is no state if the cluster could not even be started.
      if (readState(at.stateFolder) !== undefined) await wipe(quiet);
    } else if (asleep.length > 0) await down(quiet, asleep);
  }
  at.say(
    before === undefined
      ? `The three nodes were created for this demo, and are deleted again. To start your own: \`${SCRIPT} up\`.`
      : asleep.length > 0
        ? 'The keys of the demo are deleted. Nodes that were not running before are stopped again.'
        : 'The keys of the demo are deleted. Your nodes keep running.',
  );
}

/** Runs the demo's steps, then heals the network and deletes the demo's keys. */
async function playOn(state: ClusterState, at: Workplace, signal: AbortSignal): Promise<void> {
  const nodes = placesOf(state).map((place): DemoNode => ({
    id: place.id,
    client: openClient(place, ANSWER_WITHIN_MS),
    impatient: openClient(place, LOOK_WITHIN_MS),
  }));
  const prefix = `quorate-demo/${randomBytes(4).toString('hex')}/`;
  try {
    await play({ nodes, prefix, expected: new Map(), at, signal });
  } finally {
    try {
      await heal(quietly(at));
      await deleteKeys((nodes[0] as DemoNode).client, prefix);
    } finally {
      for (const { client, impatient } of nodes) {
        client.close();
        impatient.close();
      }
    }
  }
}

/** Throws if the demo could not run on this cluster, or could not restore it afterwards. */
async function refuseUnfit(at: Workplace, state: ClusterState): Promise<void> {
  if (placesOf(state).length !== 3) {
    throw new Problem(
      `The demo needs three nodes, and the cluster in ${at.shownFolder} has ${placesOf(state).length}. ` +
        `Stop this cluster, and run the demo on one of its own: \`${SCRIPT} --state-dir .quorate/demo demo\`.`,
    );
  }
  for (const { place, process, report } of await viewNodes(state)) {
    if (process === 'paused') {
      throw new Problem(
        `${place.id} is paused. First continue it: \`${at.script} resume ${place.id}\`.`,
      );
    }
    if (report !== undefined && report.faults.length > 0) {
      throw new Problem(
        `${place.id} has injected faults (${report.faults.join(', ')}). First end them: \`${at.script} heal\`, \`${at.script} skew ${place.id} 0ms\`.`,
      );
    }
  }
}

async function deleteKeys(client: UnaryClient, prefix: string): Promise<void> {
  for (;;) {
    const page = await client.scan({ prefix: Buffer.from(prefix), keysOnly: true, limit: PAGE });
    if (page.entries.length === 0) return;
    await client.batch(page.entries.map(({ key }) => ({ kind: 'delete', key })));
  }
}
