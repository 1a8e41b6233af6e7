import { constants } from 'node:os';
import { isListening } from '../../cluster/node-process.js';
import { placesOf } from '../../cluster/state/layout.js';
import { kill, pause, resume, start } from '../../cluster/lifecycle.js';
import { delay, heal, partition, skew } from '../../cluster/network.js';
import { processOf, type NodeView } from '../../cluster/node-view.js';
import { existingState, type Workplace } from '../../cluster/state/workplace.js';
import type { DiskFault, FaultyDisk } from '../disk/faulty-disk.js';
import type { Stream } from '../sim/seed.js';

/** The nodes into which faults are injected, through the cluster script. */
export interface Victims {
  readonly at: Workplace;
  readonly ids: readonly string[];
  /** The largest clock skew, in either direction. */
  readonly maxSkewMs: number;
  /** By node. Empty in a run without faults of the disk. */
  readonly disks: ReadonlyMap<string, FaultyDisk>;
}

/** A fault that lasts until `end`, with a few words on it. */
export interface Fault {
  readonly what: string;
  end(): Promise<void>;
}

/**
 * Begins a fault. Undefined if no node is eligible now. Rejects with KvError or Problem if a node
 * cannot be reached.
 */
type Begin = (victims: Victims, stream: Stream) => Promise<Fault | undefined>;

/** From skews that a coordinator accepts to those far beyond the limit for a healthy node. */
const SKEWS_MS = [100, 300, 450, 800, 2_000, 15_000, 60_000, 300_000];
const FILES = ['.log', '.ldb', 'MANIFEST', '*'];
const ERRORS = [constants.errno.EIO, constants.errno.ENOSPC];
const DELAYS_MS = [5, 20, 80, 250];

function conditionOf({ at }: Victims, id: string): NodeView['process'] {
  return processOf(existingState(at), id);
}

function pickRunning(victims: Victims, stream: Stream): string | undefined {
  const running = victims.ids.filter((id) => conditionOf(victims, id) === 'running');
  return running.length === 0 ? undefined : stream.pick(running);
}

async function killSome(victims: Victims, ids: readonly string[]): Promise<Fault> {
  await kill(victims.at, ids);
  return { what: `${ids.join(', ')} killed`, end: () => startAgain(victims, ids) };
}

/** Waits for nobody: others may be down or cut off. */
async function startAgain(victims: Victims, ids: readonly string[]): Promise<void> {
  const gone = ids.filter((id) => conditionOf(victims, id) === 'killed');
  for (const id of gone) victims.disks.get(id)?.set();
  if (gone.length > 0) await start(victims.at, gone, { wait: false });
}

async function cutOff(victims: Victims, stream: Stream, oneWay: boolean): Promise<Fault> {
  const [id = '', other = ''] = stream.shuffled(victims.ids);
  const from = stream.chance(0.3) ? [other] : [];
  await partition(victims.at, [id], { from, oneWay });
  const how = oneWay ? 'hears nothing of' : 'cut off from';
  return { what: `${id} ${how} ${from[0] ?? 'the others'}`, end: () => heal(victims.at) };
}

function diskOf({ disks }: Victims, id: string): FaultyDisk {
  return disks.get(id) as FaultyDisk;
}

function living(victims: Victims): string[] {
  return victims.ids.filter((id) => ['running', 'paused'].includes(conditionOf(victims, id)));
}

async function losePower(victims: Victims, ids: readonly string[], stream: Stream): Promise<Fault> {
  const killed = await killSome(victims, ids);
  for (const id of ids) diskOf(victims, id).losePower(stream);
  return { ...killed, what: `${ids.join(', ')} without power` };
}

/** A node that meets such a fault while it starts ends with an error, as it should. */
async function harmDisk(
  victims: Victims,
  stream: Stream,
  fault: DiskFault,
): Promise<Fault | undefined> {
  const id = pickRunning(victims, stream);
  const place = placesOf(existingState(victims.at)).find((each) => each.id === id);
  if (id === undefined || place === undefined || !(await isListening(place))) return undefined;
  diskOf(victims, id).set(fault);
  return { what: `${id} has ${JSON.stringify(fault)}`, end: async () => diskOf(victims, id).set() };
}

const NODE_FAULTS = {
  kill: async (victims, stream) => {
    const id = pickRunning(victims, stream);
    return id === undefined ? undefined : killSome(victims, [id]);
  },

  /** Kills all nodes at once. Unlike a power failure, this keeps writes that were not synced. */
  'kill all': (victims) => killSome(victims, living(victims)),

  pause: async (victims, stream) => {
    const id = pickRunning(victims, stream);
    if (id === undefined) return undefined;
    pause(victims.at, [id]);
    return { what: `${id} paused`, end: async () => resumeIfPaused(victims, id) };
  },

  partition: (victims, stream) => cutOff(victims, stream, false),

  'one-way partition': (victims, stream) => cutOff(victims, stream, true),

  skew: async (victims, stream) => {
    const id = pickRunning(victims, stream);
    if (id === undefined) return undefined;
    const skewMs =
      stream.pick(SKEWS_MS.filter((ms) => ms <= victims.maxSkewMs)) * (stream.chance(0.5) ? 1 : -1);
    await skew(victims.at, id, skewMs);
    return { what: `${id} off by ${skewMs} ms`, end: () => setRight(victims, id) };
  },

  delay: async (victims, stream) => {
    const id = pickRunning(victims, stream);
    if (id === undefined) return undefined;
    const delayMs = stream.pick(DELAYS_MS);
    await delay(victims.at, id, delayMs);
    return { what: `${id} slower by ${delayMs} ms`, end: () => heal(victims.at) };
  },
} as const satisfies Record<string, Begin>;

const DISK_FAULTS = {
  'power failure': async (victims, stream) => {
    const id = pickRunning(victims, stream);
    return id === undefined ? undefined : losePower(victims, [id], stream);
  },

  'power failure of all': (victims, stream) => losePower(victims, living(victims), stream),

  'failed writes': (victims, stream) =>
    harmDisk(victims, stream, {
      kind: 'write',
      files: stream.pick(FILES),
      value: stream.pick(ERRORS),
    }),

  'failed syncs': (victims, stream) =>
    harmDisk(victims, stream, {
      kind: 'sync',
      files: stream.pick(FILES),
      value: stream.pick(ERRORS),
    }),

  'full disk': (victims, stream) => harmDisk(victims, stream, { kind: 'capacity', value: 1 }),

  /** Always on the last node: if two replicas lose data, an operator must decide. */
  'flipped bit': async (victims, stream) => {
    const id = victims.ids.at(-1) as string;
    if (conditionOf(victims, id) !== 'running') return undefined;
    const killed = await killSome(victims, [id]);
    return { ...killed, what: `${id} has a flipped bit in ${diskOf(victims, id).flipBit(stream)}` };
  },
} as const satisfies Record<string, Begin>;

export const FAULTS = { ...NODE_FAULTS, ...DISK_FAULTS };
export type FaultName = keyof typeof FAULTS;

export function faultNames(withDisks: boolean): FaultName[] {
  return Object.keys(withDisks ? FAULTS : NODE_FAULTS) as FaultName[];
}

/** Ends all remaining faults. Call it again if a node cannot be reached yet. */
export async function endAll(victims: Victims): Promise<void> {
  for (const disk of victims.disks.values()) disk.set();
  for (const id of victims.ids) resumeIfPaused(victims, id);
  await startAgain(victims, victims.ids);
  await heal(victims.at);
  for (const id of victims.ids) await skew(victims.at, id, 0);
}

function resumeIfPaused(victims: Victims, id: string): void {
  if (conditionOf(victims, id) === 'paused') resume(victims.at, [id]);
}

/** What a node was told ends with its process. */
async function setRight(victims: Victims, id: string): Promise<void> {
  if (conditionOf(victims, id) === 'running') await skew(victims.at, id, 0);
}
