// Measures one row on several stores. The stores take turns: in each round, each store has one
// timed run, its turn, while the others are idle.

import { availableParallelism } from 'node:os';
import { formatCount } from '../../../cli/output/format.js';
import { percentile } from '../percentiles.js';
import { busySeconds } from './kernel-counts.js';
import { cpuOf, QUIET_CORES, untilQuiet, sum } from './measured.js';
import type { Row } from './rows.js';
import { scanUntilCached, withFirstScans } from './scan-cache.js';
import type { Data, Seen, Store } from './task.js';

export interface Pace {
  readonly rounds: number;
  /** The duration of a turn in a row whose `length` is 1. */
  readonly turnMs: number;
}

/** A store, and what it holds. */
export interface Entrant {
  readonly store: Store;
  readonly data: Data;
}

/** One row on one store. */
export interface Figures {
  readonly store: string;
  readonly keys: number;
  /** Over all turns together: a median would leave out the turn with the compaction. */
  readonly perSecond: number;
  readonly perSecondOfTurns: readonly number[];
  /** Medians of the turns. */
  readonly p50Ms: number;
  readonly p99Ms: number;
  /** CPU of the three servers together, for one operation. */
  readonly serverMicros: number;
  /** Cores that other programs kept busy, on average. */
  readonly foreignCores: number;
  /** Whether much of the time was background work after the turns. */
  readonly isApproximate: boolean;
  /** What the warm-up has measured. */
  readonly notes: readonly string[];
  /** Whatever else makes these figures misleading. */
  readonly doubts: readonly string[];
}

/** The first entry of `figures` is compared with each of the others. */
export interface Result {
  readonly row: Row;
  readonly figures: readonly Figures[];
}

interface Turn extends Seen {
  /** The part of `durationMs` that stands for work which the servers did after the turn. */
  readonly backlogMs: number;
  readonly serverSeconds: number;
  /** Cores that the other stores kept busy, and that other programs did. */
  readonly rivalCores: number;
  readonly foreignCores: number;
}

const MAX_WARM_UP_STEPS = 6;
/** With many connections, the code for a frame must be compiled too, and the rate rises slowly. */
const EXTRA_STEPS_FOR_MANY_CONNECTIONS = 6;
const QUIET_STEPS = 2;
const MAX_MERGING_MS = 300_000;
const MAX_BACKLOG_SHARE = 0.2;
const FILL_STEP = 100_000;

export function tell(progress: string): void {
  process.stderr.write(`${process.uptime().toFixed(0).padStart(5)} s  ${progress}\n`);
}

/** Every second round runs backwards, so that no entrant always goes first. */
export function inOrderOf<T>(round: number, entrants: readonly T[]): readonly T[] {
  return round % 2 === 0 ? entrants : entrants.toReversed();
}

/** Stores the keys from number `from` on. Calls `onStored` with the total after each step. */
export async function fill(
  { store, data }: Entrant,
  from = 0,
  onStored: (keys: number) => void = () => {},
): Promise<void> {
  for (let stored = from; stored < data.keys; stored += FILL_STEP) {
    const keys = Math.min(stored + FILL_STEP, data.keys);
    await store.load({ ...data, keys }, stored);
    onStored(keys);
    tell(`${store.name}: ${formatCount(keys)} of ${formatCount(data.keys)} keys are stored`);
  }
  await untilQuiet(store.pids);
}

/** The stores take turns, so that a machine that is slow for a while slows all alike. */
export async function byTurns(row: Row, all: readonly Entrant[], pace: Pace): Promise<Result> {
  const lanes = all.map((entrant) => ({ entrant, turns: [] as Turn[], notes: [] as string[] }));
  const stepMs = (pace.turnMs * 2) / 3;
  for (const { entrant, notes } of lanes) {
    const { store, data } = entrant;
    if (row.cache === 'full') notes.push(...(await scanUntilCached(row, store, data, stepMs)));
    await warmUp(row, entrant, stepMs);
  }
  for (let round = 0; round < pace.rounds; round++) {
    for (const { entrant, turns } of inOrderOf(round, lanes)) {
      // The warm-up has left a sixth of the keys for the turns, and a sixth for repeated turns.
      const task =
        row.cache === 'empty' ? withFirstScans(row, entrant.data, 1 / 6 / pace.rounds) : row;
      const take = () => takeTurn(task, entrant, all, pace.turnMs * row.length);
      const turn = await take();
      if (turn.rivalCores <= QUIET_CORES) {
        turns.push(turn);
      } else {
        tell(`another store was busy, so ${entrant.store.name} takes its turn again`);
        await Promise.all(all.map(({ store }) => untilQuiet(store.pids)));
        turns.push(await take());
      }
    }
  }
  const figures = lanes.map(({ entrant, turns, notes }) => figuresOf(entrant, turns, notes));
  for (const { store, perSecond, serverMicros, foreignCores, doubts } of figures) {
    const cost = `${formatCount(perSecond)} per second, ${formatCount(serverMicros)} µs of CPU each`;
    const foreign = foreignCores > QUIET_CORES ? ['the machine was not idle'] : [];
    tell([`${row.name} on ${store}: ${cost}`, ...doubts, ...foreign].join('; '));
  }
  return { row, figures };
}

/** Until its code is compiled, a node does a fraction of what it can. Runs while the rate rises. */
async function warmUp(row: Row, { store, data }: Entrant, stepMs: number): Promise<void> {
  if (row.cache === 'empty' && store.hasLevelDb) {
    await store.run(withFirstScans(row, data, 2 / 3), data, stepMs);
    await untilQuiet(store.pids);
    return;
  }
  if (row.connections > 1 && store.hasLevelDb)
    await store.run(row, data, EXTRA_STEPS_FOR_MANY_CONNECTIONS * stepMs);
  for (let [step, best] = [0, 0]; step < MAX_WARM_UP_STEPS; step++) {
    const { operations, durationMs } = await store.run(row, data, stepMs);
    if (operations / durationMs < best * 1.05) break;
    best = operations / durationMs;
  }
  await untilQuiet(store.pids);
  if (row.operation === 'get' && store.hasLevelDb === true)
    await readUntilMerged(row, { store, data }, stepMs);
}

/**
 * After writes, gets make LevelDB merge its levels until each key is in one file. That is not the
 * steady state of gets, so this reads until the merging has ended, and prints what it cost.
 */
async function readUntilMerged(row: Row, { store, data }: Entrant, stepMs: number): Promise<void> {
  const beganMs = performance.now();
  let [quiet, operations, readMs] = [0, 0, 0];
  while (quiet < QUIET_STEPS && performance.now() - beganMs < MAX_MERGING_MS) {
    const seen = await store.run(row, data, stepMs);
    if ((await untilQuiet(store.pids)) === 0) {
      quiet++;
      continue;
    }
    quiet = 0;
    operations += seen.operations;
    readMs += seen.durationMs;
  }
  if (quiet < QUIET_STEPS) tell(`${store.name}: the work that gets cause has not ended`);
  if (operations === 0) return;
  const seconds = formatCount((performance.now() - beganMs) / 1_000);
  const rate = formatCount((operations * 1_000) / readMs);
  tell(`${store.name}: gets caused work for ${seconds} s, and ran at ${rate} per second meanwhile`);
}

/**
 * A store could look fast by putting off its compaction. So a turn ends only when the servers are
 * quiet, and their CPU time until then counts as if all cores had shared it.
 */
async function takeTurn(
  row: Row,
  { store, data }: Entrant,
  all: readonly Entrant[],
  durationMs: number,
): Promise<Turn> {
  const groups = [
    store.pids,
    all.flatMap((other) => (other.store === store ? [] : other.store.pids)),
    [...new Set([process.pid, store.clientPid])],
  ];
  const read = () => Promise.all([busySeconds(), ...groups.map(cpuOf)]);
  const [startMs, before] = [performance.now(), await read()];
  const seen = await store.run(row, data, durationMs);
  const used = (await read()).map((now, at) => now - (before[at] ?? 0));
  const [busy = 0, servers = 0, rivals = 0, clients = 0] = used;
  const seconds = (performance.now() - startMs) / 1_000;
  const backlog = await untilQuiet(store.pids);
  const backlogMs = (backlog * 1_000) / availableParallelism();
  return {
    ...seen,
    durationMs: seen.durationMs + backlogMs,
    backlogMs,
    serverSeconds: servers + backlog,
    rivalCores: rivals / seconds,
    foreignCores: (busy - servers - rivals - clients) / seconds,
  };
}

function figuresOf(
  { store, data }: Entrant,
  turns: readonly Turn[],
  notes: readonly string[],
): Figures {
  const each = (name: Exclude<keyof Turn, 'firstError'>) => turns.map((turn) => turn[name]);
  const [operations, durationMs] = [sum(each('operations')), sum(each('durationMs'))];
  const errors = sum(each('errors'));
  const firstError = turns.find((turn) => turn.errors > 0)?.firstError;
  const backlog = sum(each('backlogMs')) / durationMs;
  const doubts = [
    errors > 0 && `${formatCount(errors)} failed (${firstError})`,
    Math.max(...each('rivalCores')) > QUIET_CORES && 'another store was busy meanwhile',
  ];
  return {
    store: store.name,
    keys: data.keys,
    perSecond: (operations * 1_000) / durationMs,
    perSecondOfTurns: turns.map((turn) => (turn.operations * 1_000) / turn.durationMs),
    p50Ms: percentile(each('p50Ms'), 0.5),
    p99Ms: percentile(each('p99Ms'), 0.5),
    serverMicros: (sum(each('serverSeconds')) * 1e6) / operations,
    foreignCores: sum(each('foreignCores')) / turns.length,
    isApproximate: backlog > MAX_BACKLOG_SHARE,
    notes,
    doubts: doubts.filter((doubt) => doubt !== false),
  };
}
