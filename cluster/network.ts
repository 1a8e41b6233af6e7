// The fault injection commands of the local cluster script: `partition`, `heal`, `skew` and
// `delay`. They send fault settings to the running nodes, which simulate the faults themselves.

import type { FaultSettings } from '../src/wire/messages/reports.js';
import { formatSkew, healed, partitionCuts, withCut } from './faults.js';
import { placesOf, selectPlaces } from './state/layout.js';
import { processOf, withClient } from './node-view.js';
import { Problem } from './problem.js';
import { existingState, type Workplace } from './state/workplace.js';
import { idsOf } from '../src/core/members/member-list.js';

type Change = (faults: FaultSettings) => FaultSettings;

interface PartitionOptions {
  /** The nodes to cut off from. Default: all others. */
  readonly from?: readonly string[];
  readonly oneWay?: boolean;
}

/** Creates a network partition between nodes. Clients can still reach all nodes. */
export async function partition(
  at: Workplace,
  ids: readonly string[],
  { from = [], oneWay = false }: PartitionOptions = {},
): Promise<void> {
  const state = existingState(at);
  const isolated = idsOf(selectPlaces(state, ids));
  const others = idsOf(selectPlaces(state, from)).filter(
    (id) => from.length > 0 || !isolated.includes(id),
  );
  const both = isolated.find((id) => others.includes(id));
  if (both !== undefined) throw new Problem(`${both} cannot be cut off from itself.`, 2);
  if (others.length === 0) throw new Problem('There is no other node to be cut off from.', 2);
  const changes = new Map<string, Change>();
  for (const [id, cut] of partitionCuts(isolated, others, oneWay)) {
    changes.set(id, (faults) => withCut(faults, cut));
  }
  await changeFaults(at, changes, isolated);
  const names = isolated.join(', ');
  const rest = others.join(', ');
  at.say(
    oneWay
      ? `${names} receives nothing from ${rest}. The other direction works.`
      : `${names} and ${rest} cannot reach each other.`,
  );
  at.say(`To end it: \`${at.script} heal\`. Restarting a node does not end it.`);
}

/** Ends every network partition and delay. Clocks stay as they are. */
export async function heal(at: Workplace): Promise<void> {
  const changes = new Map(placesOf(existingState(at)).map(({ id }) => [id, healed]));
  const now = await changeFaults(at, changes, []);
  at.say('All partitions and delays are ended.');
  for (const [id, { skewMs }] of now) {
    if (skewMs === 0) continue;
    at.say(
      `The clock of ${id} is still ${formatSkew(skewMs)} off. To correct it: \`${at.script} skew ${id} 0ms\`.`,
    );
  }
}

/** Makes the clock of a node differ from the machine's by `skewMs`. */
export async function skew(at: Workplace, nodeId: string, skewMs: number): Promise<void> {
  await setFaults(at, nodeId, { skewMs });
  at.say(
    skewMs === 0
      ? `The clock of ${nodeId} is right again.`
      : `The clock of ${nodeId} is ${formatSkew(skewMs)} off, until it starts again. See \`npx kvctl clock\`.`,
  );
}

/** Makes a node wait before every response, and before every call to another node. */
export async function delay(at: Workplace, nodeId: string, delayMs: number): Promise<void> {
  await setFaults(at, nodeId, { delayMs });
  at.say(
    delayMs === 0
      ? `${nodeId} is no longer delayed.`
      : `All messages of ${nodeId} are delayed by ${delayMs} ms, until \`${at.script} heal\` or its next start.`,
  );
}

/** Sets faults on a node, or on all nodes of a region. */
async function setFaults(
  at: Workplace,
  name: string,
  wanted: Partial<FaultSettings>,
): Promise<void> {
  const change: Change = (faults) => ({ ...faults, ...wanted });
  const places = selectPlaces(existingState(at), [name]);
  await changeFaults(at, new Map(places.map(({ id }) => [id, change])));
}

/**
 * Applies a change to each node's fault settings, and returns the new settings. Throws if a node in
 * `required` is not running. Other nodes that are not running are skipped.
 */
async function changeFaults(
  at: Workplace,
  changes: ReadonlyMap<string, Change>,
  required: readonly string[] = [...changes.keys()],
): Promise<ReadonlyMap<string, FaultSettings>> {
  const state = existingState(at);
  const reachable = selectPlaces(state, [...changes.keys()]).filter(({ id }) => {
    const process = processOf(state, id);
    if (process === 'running') return true;
    const cannot =
      process === 'paused'
        ? `${id} is paused, so its faults cannot be changed. First continue it: \`${at.script} resume ${id}\`.`
        : `${id} is not running. Start it first: \`${at.script} start ${id}\`.`;
    if (required.includes(id)) throw new Problem(cannot, 5);
    // A paused node keeps its faults, so the user must be warned. One that exited has lost them.
    if (process === 'paused') at.say(cannot);
    return false;
  });
  const now = reachable.map((place) =>
    withClient(place, async (client) => {
      const change = changes.get(place.id) as Change;
      return [place.id, await client.setFaults(change(await client.getFaults()))] as const;
    }),
  );
  return new Map(await Promise.all(now));
}
