import { constants } from 'node:os';
import type { NodeView } from '../../../cluster/node-view.js';
import type { DiskFault, FaultyDisk } from '../disk/faulty-disk.js';
import type { Stream } from '../../sim/world/seed.js';

/** The nodes into which faults are injected. */
export interface Victims {
  readonly ids: readonly string[];
  /** The largest clock skew, in either direction. */
  readonly maxSkewMs: number;
  /** By node. Empty in a run without faults of the disk. */
  readonly disks: ReadonlyMap<string, FaultyDisk>;
  conditionOf(id: string): NodeView['process'];
  isListening(id: string): Promise<boolean>;
  kill(ids: readonly string[]): Promise<void>;
  /** Does not wait until the nodes are ready, because their peers may be down or cut off. */
  start(ids: readonly string[]): Promise<void>;
  pause(id: string): void;
  resume(id: string): void;
  /** Cuts the node off from others. If it is one-way, only messages to the node are lost. */
  partition(id: string, from: readonly string[], oneWay: boolean): Promise<Fault['end']>;
  delay(id: string, delayMs: number): Promise<Fault['end']>;
  /** Ends all faults of the network. */
  heal(): Promise<void>;
  skew(id: string, skewMs: number): Promise<void>;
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
export type Begin<V = Victims> = (victims: V, stream: Stream) => Promise<Fault | undefined>;

/** From skews that a coordinator accepts to those far beyond the limit for a healthy node. */
const SKEWS_MS = [100, 300, 450, 800, 2_000, 15_000, 60_000, 300_000];
const FILES = ['.log', '.ldb', 'MANIFEST', '*'];
const ERRORS = [constants.errno.EIO, constants.errno.ENOSPC];
const DELAYS_MS = [5, 20, 80, 250];

function pickRunning(victims: Victims, stream: Stream): string | undefined {
  const running = victims.ids.filter((id) => victims.conditionOf(id) === 'running');
  return running.length === 0 ? undefined : stream.pick(running);
}

async function killSome(victims: Victims, ids: readonly string[]): Promise<Fault> {
  await victims.kill(ids);
  return { what: `${ids.join(', ')} killed`, end: () => startAgain(victims, ids) };
}

async function startAgain(victims: Victims, ids: readonly string[]): Promise<void> {
  const gone = ids.filter((id) => victims.conditionOf(id) === 'killed');
  for (const id of gone) victims.disks.get(id)?.set();
  if (gone.length > 0) await victims.start(gone);
}

async function cutOff(victims: Victims, stream: Stream, oneWay: boolean): Promise<Fault> {
  const [id = '', ...others] = stream.shuffled(victims.ids);
  const from = stream.chance(0.3) ? others.slice(0, 1) : others;
  const end = await victims.partition(id, from, oneWay);
  return { what: `${id} ${oneWay ? 'hears nothing of' : 'cut off from'} ${from.join(', ')}`, end };
}

function diskOf({ disks }: Victims, id: string): FaultyDisk {
  return disks.get(id) as FaultyDisk;
}

function living(victims: Victims): string[] {
  return victims.ids.filter((id) => ['running', 'paused'].includes(victims.conditionOf(id)));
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
  if (id === undefined || !(await victims.isListening(id))) return undefined;
  diskOf(victims, id).set(fault);
  return { what: `${id} has ${JSON.stringify(fault)}`, end: async () => diskOf(victims, id).set() };
}

export const NODE_FAULTS = {
  kill: async (victims, stream) => {
    const id = pickRunning(victims, stream);
    return id === undefined ? undefined : killSome(victims, [id]);
  },

  /** Kills all nodes at once. Unlike a power failure, this keeps writes that were not synced. */
  'kill all': (victims) => killSome(victims, living(victims)),

  pause: async (victims, stream) => {
    const id = pickRunning(victims, stream);
    if (id === undefined) return undefined;
    victims.pause(id);
    return { what: `${id} paused`, end: async () => resumeIfPaused(victims, id) };
  },

  partition: (victims, stream) => cutOff(victims, stream, false),

  'one-way partition': (victims, stream) => cutOff(victims, stream, true),

  skew: async (victims, stream) => {
    const id = pickRunning(victims, stream);
    if (id === undefined) return undefined;
    const skewMs =
      stream.pick(SKEWS_MS.filter((ms) => ms <= victims.maxSkewMs)) * (stream.chance(0.5) ? 1 : -1);
    await victims.skew(id, skewMs);
    return { what: `${id} off by ${skewMs} ms`, end: () => setRight(victims, id) };
  },

  delay: async (victims, stream) => {
    const id = pickRunning(victims, stream);
    if (id === undefined) return undefined;
    const delayMs = stream.pick(DELAYS_MS);
    return { what: `${id} slower by ${delayMs} ms`, end: await victims.delay(id, delayMs) };
  },
} as const satisfies Record<string, Begin>;

export const DISK_FAULTS = {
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
    if (victims.conditionOf(id) !== 'running') return undefined;
    const killed = await killSome(victims, [id]);
    return { ...killed, what: `${id} has a flipped bit in ${diskOf(victims, id).flipBit(stream)}` };
  },
} as const satisfies Record<string, Begin>;

/** Ends all remaining faults. Call it again if a node cannot be reached yet. */
export async function endAll(victims: Victims): Promise<void> {
  for (const disk of victims.disks.values()) disk.set();
  for (const id of victims.ids) resumeIfPaused(victims, id);
  await startAgain(victims, victims.ids);
  await victims.heal();
  for (const id of victims.ids) await victims.skew(id, 0);
}

function resumeIfPaused(victims: Victims, id: string): void {
  if (victims.conditionOf(id) === 'paused') victims.resume(id);
}

/** A fault that was injected into a node ends with the node's process. */
async function setRight(victims: Victims, id: string): Promise<void> {
  if (victims.conditionOf(id) === 'running') await victims.skew(id, 0);
}
