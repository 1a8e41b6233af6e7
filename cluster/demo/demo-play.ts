// The steps of `npm run cluster -- demo`. It isolates one of three nodes, writes keys that this
// node misses, heals the network, and shows hinted handoff bringing the node up to date. demo.ts
// does the setup and cleanup.

import { formatCount } from '../../cli/output/format.js';
import { figure, renderTable } from '../../cli/output/output.js';
import { KvError } from '../../src/core/errors.js';
import type { VerifySummaryReport } from '../../src/wire/messages/reports.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import { Problem } from '../problem.js';
import { holdsWithin } from '../../cli/process/system.js';
import { asKvError } from '../../cli/output/failure.js';
import { quietly, type Workplace } from '../state/workplace.js';
import { heal, partition } from '../network.js';

/** Keys written before the partition. */
const FIRST = 200;
/** How many of the initial keys are overwritten during the partition. */
const OVERWRITTEN = 50;
/** New keys written during the partition. */
const ADDED = 100;
const ALL = FIRST + ADDED;
const MISSED = OVERWRITTEN + ADDED;

/** A step that takes longer fails, so that the demo always ends within minutes. */
const STEP_WITHIN_MS = 30_000;
const LOOK_EVERY_MS = 50;
/** The minimum time between two progress lines. */
const LINE_EVERY_MS = 500;

export interface DemoNode {
  readonly id: string;
  readonly client: UnaryClient;
  /** A client with a short timeout, for requests that are repeated until they succeed. */
  readonly impatient: UnaryClient;
}

export interface Demo {
  /** Exactly three nodes. */
  readonly nodes: readonly DemoNode[];
  /** Prefix of all keys of the demo. No other keys may begin with it. */
  readonly prefix: string;
  /** The newest value of each key. */
  readonly expected: Map<string, string>;
  readonly at: Workplace;
  /** Once this is aborted, the demo throws the abort reason at its next step. */
  readonly signal: AbortSignal;
}

/** How many of the demo's keys are up to date, stale and missing on one node. */
export interface Holding {
  readonly node: string;
  readonly upToDate: number;
  readonly old: number;
  readonly missing: number;
}

/** Runs the demo. Throws a `Problem` if a step takes too long. */
export async function play(demo: Demo): Promise<void> {
  const say = (line: string) => demo.at.say(line);
  const [n1, n2, n3] = demo.nodes as readonly [DemoNode, DemoNode, DemoNode];
  say('Each of three nodes stores a copy of every key.');
  say('A write succeeds once two of them have it on disk.\n');

  await write(demo, 0, FIRST, 'first');
  await until(demo, `all nodes have ${FIRST} keys`, async () =>
    (await holdings(demo)).every(({ upToDate }) => upToDate === FIRST),
  );
  say(`1. ${FIRST} keys are written.\n`);
  say(holdingTable(await holdings(demo)));

  const cutAtMs = performance.now();
  await partition(quietly(demo.at), [n3.id]);
  await until(demo, 'both sides of the partition notice it', async () => {
    const given = [n1, n2].flatMap((node) => [givesUp(node, n3, demo), givesUp(n3, node, demo)]);
    return (await Promise.all(given)).every(Boolean);
  });
  say(`2. ${n3.id} is cut off. After ${seconds(cutAtMs)}, the others continue without it.`);
  say(
    `   ${OVERWRITTEN} keys are overwritten, and ${ADDED} are added. ${n3.id} misses all of that:\n`,
  );
  await write(demo, 0, OVERWRITTEN, 'second');
  await write(demo, FIRST, ADDED, 'second');
  await until(
    demo,
    'hints exist for all missed writes',
    async () => (await hintedTo(demo, n3.id)) >= MISSED,
  );
  const hinted = await hintedTo(demo, n3.id);
  say(holdingTable(await holdings(demo)));
  const key = keyOf(demo, 0);
  const reads: Read[] = [
    [n1.id, 'QUORUM', await read(n1.client, key, 'QUORUM'), ''],
    [n3.id, 'ONE', await read(n3.client, key, 'ONE'), 'its own, old copy is enough for ONE'],
    [n3.id, 'QUORUM', await readWithoutWaiting(n3, key, demo), 'it cannot reach a majority'],
  ];
  say('   Reads of an overwritten key:\n');
  say(indented(renderTable(READ_COLUMNS, reads)));

  await heal(quietly(demo.at));
  const healedAtMs = performance.now();
  say(
    `3. The network works again. ${n1.id} and ${n2.id} have kept ${formatCount(hinted)} hints for`,
  );
  say(`   ${n3.id}, and deliver them. All nodes also compare their data.\n`);
  let shownAtMs = -Infinity;
  await until(demo, `${n3.id} has all keys`, async () => {
    const { upToDate } = await holdingOf(n3, demo);
    const isDone = upToDate === ALL;
    if (isDone || performance.now() - shownAtMs > LINE_EVERY_MS) {
      shownAtMs = performance.now();
      say(
        `   after ${seconds(healedAtMs).padStart(6)}  ${n3.id} is up to date in ${upToDate} of ${ALL} keys`,
      );
    }
    return isDone;
  });
  await until(demo, 'no hints are owed', async () => (await hintedTo(demo, n3.id)) === 0);
  say('');
  say(holdingTable(await holdings(demo)));
  const verdict = await n1.client.verify({ onProgress: () => {}, onDifference: () => {} });
  say(`   ${verdictText(verdict)}\n`);
}

/** Summarizes the result of `kvctl verify` in one line. */
function verdictText({ differing, compared, partitions }: VerifySummaryReport): string {
  if (differing > 0) return `All copies of all keys were compared: ${differing} differ.`;
  return compared === partitions
    ? 'All copies of all keys were compared: they are equal.'
    : 'Not all copies could be compared yet.';
}

/** Compares the entries that a node stores with the expected values. */
export function compare(
  node: string,
  entries: readonly { readonly key: Uint8Array; readonly value: Uint8Array }[],
  expected: ReadonlyMap<string, string>,
): Holding {
  const held = new Map(entries.map(({ key, value }) => [textOf(key), textOf(value)]));
  let upToDate = 0;
  let old = 0;
  for (const [key, value] of expected) {
    if (held.get(key) === value) upToDate++;
    else if (held.has(key)) old++;
  }
  return { node, upToDate, old, missing: expected.size - upToDate - old };
}

/** Formats a table with a column for each node. Omits stale and missing counts that are all 0. */
export function holdingTable(all: readonly Holding[]): string {
  const rows = [
    { what: 'up to date', count: ({ upToDate }: Holding) => upToDate },
    { what: 'old values', count: ({ old }: Holding) => old },
    { what: 'missing', count: ({ missing }: Holding) => missing },
  ].filter(({ what, count }) => what === 'up to date' || all.some((each) => count(each) > 0));
  const columns = all.map((holding) =>
    figure<(typeof rows)[number]>(holding.node, ({ count }) =>
      formatCount(count(holding)).padStart(5),
    ),
  );
  return indented(renderTable([{ title: '', cell: ({ what }) => what }, ...columns], rows));
}

type Read = readonly [through: string, level: string, answer: string, why: string];

const READ_COLUMNS = ['through', 'at', 'answer', ''].map((title, at) => ({
  title,
  cell: (row: Read) => row[at] as string,
}));

async function write(demo: Demo, from: number, count: number, value: string): Promise<void> {
  demo.signal.throwIfAborted();
  const { client } = demo.nodes[0] as DemoNode;
  const keys = Array.from({ length: count }, (_, at) => keyOf(demo, from + at));
  const results = await client.batch(
    keys.map((key) => ({ kind: 'put', key: Buffer.from(key), value: Buffer.from(value) })),
  );
  const failure = results.find(({ code }) => code !== undefined);
  if (failure !== undefined) throw new Problem(`A write failed: ${failure.message}`);
  for (const key of keys) demo.expected.set(key, value);
}

/**
 * Reads at QUORUM from the isolated node, which should fail immediately. Until the node has marked
 * its peers unreachable, the read times out instead, and is retried.
 */
async function readWithoutWaiting(node: DemoNode, key: string, demo: Demo): Promise<string> {
  let answer = '';
  await until(demo, `${node.id} answers at once`, async () => {
    answer = await read(node.impatient, key, 'QUORUM');
    return answer !== 'refused: TIMED_OUT';
  });
  return answer;
}

function read(client: UnaryClient, key: string, consistency: 'ONE' | 'QUORUM'): Promise<string> {
  return client.get(Buffer.from(key), { consistency }).then(
    ({ value }) => textOf(value),
    (error: unknown) => `refused: ${asKvError(error).code}`,
  );
}

function holdings(demo: Demo): Promise<Holding[]> {
  return Promise.all(demo.nodes.map((node) => holdingOf(node, demo)));
}

/** Scans at ONE, which a node serves from its own copy without read repair. */
async function holdingOf({ id, client }: DemoNode, demo: Demo): Promise<Holding> {
  const prefix = Buffer.from(demo.prefix);
  const page = await client.scan({ prefix, consistency: 'ONE', limit: 2 * ALL });
  return compare(id, page.entries, demo.expected);
}

/**
 * Whether `observer` has noticed that it cannot reach `other`, and fails calls to it immediately.
 */
async function givesUp(one: DemoNode, other: DemoNode, demo: Demo): Promise<boolean> {
  const report = await one.impatient.explain(Buffer.from(keyOf(demo, 0))).catch(asKvError);
  // A timeout means that the observer is still waiting for the other node.
  if (report instanceof KvError) return false;
  return report.replicas.some(({ node, result }) => node === other.id && result === 'unreachable');
}

/** Counts the pending hints that all nodes store for the given node. */
async function hintedTo({ nodes }: Demo, nodeId: string): Promise<number> {
  const reports = await Promise.all(nodes.map(({ client }) => client.status()));
  return reports
    .flatMap(({ hints }) => hints.owed)
    .filter(({ target }) => target === nodeId)
    .reduce((sum, { keys }) => sum + keys, 0);
}

/** Polls until `condition` is true. `description` names the step in the timeout error. */
async function until(demo: Demo, what: string, holds: () => Promise<boolean>): Promise<void> {
  const look = () => {
    demo.signal.throwIfAborted();
    return holds();
  };
  if (await holdsWithin(STEP_WITHIN_MS, LOOK_EVERY_MS, look)) return;
  throw new Problem(
    `The demo stopped, because this took longer than ${STEP_WITHIN_MS / 1_000} s: ${what}. Everything is restored.`,
  );
}

function keyOf({ prefix }: Demo, at: number): string {
  return `${prefix}${String(at).padStart(3, '0')}`;
}

function seconds(sinceMs: number): string {
  return `${((performance.now() - sinceMs) / 1_000).toFixed(1)} s`;
}

function indented(table: string): string {
  return table.replaceAll(/^(?=.)/gm, '     ');
}

function textOf(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString();
}
