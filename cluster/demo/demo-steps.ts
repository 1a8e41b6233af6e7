// The steps of `npm run cluster -- demo`. It isolates one of three nodes, writes keys that this
// node misses, heals the network, and shows hinted handoff bringing the node up to date. demo.ts
// does the setup and cleanup.

import { formatCount } from '../../cli/output/format.js';
import { numberColumn, renderTable } from '../../cli/output/output.js';
import { KvError } from '../../src/core/errors.js';
import type { VerifySummaryReport } from '../../src/wire/messages/reports.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import { Problem } from '../problem.js';
import { pollUntil } from '../../cli/process/system.js';
import { requireKvError } from '../../cli/output/failure.js';
import { withoutOutput, type ClusterContext } from '../state/context.js';
import { heal, partition } from '../network.js';

/** Keys written before the partition. */
const INITIAL_KEYS = 200;
/** How many of the initial keys are overwritten during the partition. */
const OVERWRITTEN_KEYS = 50;
/** New keys written during the partition. */
const ADDED_KEYS = 100;
const TOTAL_KEYS = INITIAL_KEYS + ADDED_KEYS;
const MISSED_WRITES = OVERWRITTEN_KEYS + ADDED_KEYS;

/** A step that takes longer fails, so that the demo always ends within minutes. */
const STEP_TIMEOUT_MS = 30_000;
const POLL_INTERVAL_MS = 50;
/** The minimum time between two progress lines. */
const PROGRESS_INTERVAL_MS = 500;

export interface DemoNode {
  readonly id: string;
  readonly client: UnaryClient;
  /** A client with a short timeout, for requests that are repeated until they succeed. */
  readonly shortTimeoutClient: UnaryClient;
}

export interface Demo {
  /** Exactly three nodes. */
  readonly nodes: readonly DemoNode[];
  /** Prefix of all keys of the demo. No other keys may begin with it. */
  readonly prefix: string;
  /** The newest value of each key. */
  readonly expected: Map<string, string>;
  readonly context: ClusterContext;
  /** Once this is aborted, the demo throws the abort reason at its next step. */
  readonly signal: AbortSignal;
}

/** How many of the demo's keys are up to date, stale and missing on one node. */
export interface NodeKeyCounts {
  readonly node: string;
  readonly upToDate: number;
  readonly old: number;
  readonly missing: number;
}

/** Runs the demo. Throws a `Problem` if a step takes too long. */
export async function runDemoSteps(demo: Demo): Promise<void> {
  const print = (line: string) => demo.context.print(line);
  const [n1, n2, n3] = demo.nodes as readonly [DemoNode, DemoNode, DemoNode];
  print('Each of three nodes stores a copy of every key.');
  print('A write succeeds once two of them have it on disk.\n');

  await write(demo, 0, INITIAL_KEYS, 'first');
  await waitUntil(demo, `all nodes to have ${INITIAL_KEYS} keys`, async () =>
    (await fetchAllKeyCounts(demo)).every(({ upToDate }) => upToDate === INITIAL_KEYS),
  );
  print(`1. ${INITIAL_KEYS} keys are written.\n`);
  print(formatKeyCounts(await fetchAllKeyCounts(demo)));

  const cutAtMs = performance.now();
  await partition(withoutOutput(demo.context), [n3.id]);
  await waitUntil(demo, 'both sides to detect the partition', async () => {
    const checks = [n1, n2].flatMap((node) => [
      considersUnreachable(node, n3, demo),
      considersUnreachable(n3, node, demo),
    ]);
    return (await Promise.all(checks)).every(Boolean);
  });
  print(`2. ${n3.id} is cut off. After ${formatElapsed(cutAtMs)}, the others continue without it.`);
  print(
    `   ${OVERWRITTEN_KEYS} keys are overwritten, and ${ADDED_KEYS} are added. ${n3.id} misses these writes:\n`,
  );
  await write(demo, 0, OVERWRITTEN_KEYS, 'second');
  await write(demo, INITIAL_KEYS, ADDED_KEYS, 'second');
  await waitUntil(
    demo,
    'hints for all missed writes',
    async () => (await countPendingHints(demo, n3.id)) >= MISSED_WRITES,
  );
  const hintCount = await countPendingHints(demo, n3.id);
  print(formatKeyCounts(await fetchAllKeyCounts(demo)));
  const key = keyOf(demo, 0);
  const reads: ReadRow[] = [
    [n1.id, 'QUORUM', await read(n1.client, key, 'QUORUM'), ''],
    [n3.id, 'ONE', await read(n3.client, key, 'ONE'), 'its own stale copy is enough for ONE'],
    [n3.id, 'QUORUM', await readWithoutWaiting(n3, key, demo), 'it cannot reach a majority'],
  ];
  print('   Reads of an overwritten key:\n');
  print(indent(renderTable(READ_COLUMNS, reads)));

  await heal(withoutOutput(demo.context));
  const healedAtMs = performance.now();
  print(
    `3. The network works again. ${n1.id} and ${n2.id} stored ${formatCount(hintCount)} hints for`,
  );
  print(`   ${n3.id} and now deliver them. All nodes also compare their data.\n`);
  let shownAtMs = -Infinity;
  await waitUntil(demo, `${n3.id} to have all keys`, async () => {
    const { upToDate } = await fetchKeyCounts(n3, demo);
    const isDone = upToDate === TOTAL_KEYS;
    if (isDone || performance.now() - shownAtMs > PROGRESS_INTERVAL_MS) {
      shownAtMs = performance.now();
      print(
        `   after ${formatElapsed(healedAtMs).padStart(6)}  ${n3.id} has ${upToDate} of ${TOTAL_KEYS} keys up to date`,
      );
    }
    return isDone;
  });
  await waitUntil(
    demo,
    'all hints to be delivered',
    async () => (await countPendingHints(demo, n3.id)) === 0,
  );
  print('');
  print(formatKeyCounts(await fetchAllKeyCounts(demo)));
  const verdict = await n1.client.verify({ onProgress: () => {}, onDifference: () => {} });
  print(`   ${formatVerdict(verdict)}\n`);
}

/** Summarizes the result of `kvctl verify` in one line. */
function formatVerdict({ differing, compared, partitions }: VerifySummaryReport): string {
  if (differing > 0) return `All copies of all keys were compared: ${differing} differ.`;
  return compared === partitions
    ? 'All copies of all keys were compared: they are equal.'
    : 'Not all copies could be compared yet.';
}

/** Compares the entries that a node stores with the expected values. */
export function countKeys(
  node: string,
  entries: readonly { readonly key: Uint8Array; readonly value: Uint8Array }[],
  expected: ReadonlyMap<string, string>,
): NodeKeyCounts {
  const stored = new Map(entries.map(({ key, value }) => [textOf(key), textOf(value)]));
  let upToDate = 0;
  let old = 0;
  for (const [key, value] of expected) {
    if (stored.get(key) === value) upToDate++;
    else if (stored.has(key)) old++;
  }
  return { node, upToDate, old, missing: expected.size - upToDate - old };
}

/** Formats a table with a column for each node. Omits stale and missing counts that are all 0. */
export function formatKeyCounts(all: readonly NodeKeyCounts[]): string {
  const rows = [
    { what: 'up to date', count: ({ upToDate }: NodeKeyCounts) => upToDate },
    { what: 'old values', count: ({ old }: NodeKeyCounts) => old },
    { what: 'missing', count: ({ missing }: NodeKeyCounts) => missing },
  ].filter(({ what, count }) => what === 'up to date' || all.some((each) => count(each) > 0));
  const columns = all.map((counts) =>
    numberColumn<(typeof rows)[number]>(counts.node, ({ count }) =>
      formatCount(count(counts)).padStart(5),
    ),
  );
  return indent(renderTable([{ title: '', cell: ({ what }) => what }, ...columns], rows));
}

/** A row of the table of reads: the coordinator, the level, the result and an explanation. */
type ReadRow = readonly [through: string, level: string, answer: string, why: string];

const READ_COLUMNS = ['through', 'at', 'answer', ''].map((title, index) => ({
  title,
  cell: (row: ReadRow) => row[index] as string,
}));

/**
 * Puts `value` under `count` consecutive keys, starting at index `from`, through the first node.
 */
async function write(demo: Demo, from: number, count: number, value: string): Promise<void> {
  demo.signal.throwIfAborted();
  const { client } = demo.nodes[0] as DemoNode;
  const keys = Array.from({ length: count }, (_, index) => keyOf(demo, from + index));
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
  let response = '';
  await waitUntil(demo, `${node.id} to respond without timing out`, async () => {
    response = await read(node.shortTimeoutClient, key, 'QUORUM');
    return response !== 'refused: TIMED_OUT';
  });
  return response;
}

function read(client: UnaryClient, key: string, consistency: 'ONE' | 'QUORUM'): Promise<string> {
  return client.get(Buffer.from(key), { consistency }).then(
    ({ value }) => textOf(value),
    (error: unknown) => `refused: ${requireKvError(error).code}`,
  );
}

function fetchAllKeyCounts(demo: Demo): Promise<NodeKeyCounts[]> {
  return Promise.all(demo.nodes.map((node) => fetchKeyCounts(node, demo)));
}

/** Scans at ONE, which a node serves from its own copy without read repair. */
async function fetchKeyCounts({ id, client }: DemoNode, demo: Demo): Promise<NodeKeyCounts> {
  const prefix = Buffer.from(demo.prefix);
  const page = await client.scan({ prefix, consistency: 'ONE', limit: 2 * TOTAL_KEYS });
  return countKeys(id, page.entries, demo.expected);
}

/**
 * Whether `observer` has noticed that it cannot reach `other`, and fails calls to it immediately.
 */
async function considersUnreachable(
  observer: DemoNode,
  other: DemoNode,
  demo: Demo,
): Promise<boolean> {
  // `explain` makes the observer contact every replica of a key, and report the result for each.
  const report = await observer.shortTimeoutClient
    .explain(Buffer.from(keyOf(demo, 0)))
    .catch(requireKvError);
  // A timeout means that the observer is still waiting for the other node.
  if (report instanceof KvError) return false;
  return report.replicas.some(({ node, result }) => node === other.id && result === 'unreachable');
}

/** Counts the pending hints that all nodes store for the given node. */
async function countPendingHints({ nodes }: Demo, nodeId: string): Promise<number> {
  const reports = await Promise.all(nodes.map(({ client }) => client.status()));
  return (
    reports
      // `owed` has the number of hinted keys for each node that missed writes.
      .flatMap(({ hints }) => hints.owed)
      .filter(({ target }) => target === nodeId)
      .reduce((sum, { keys }) => sum + keys, 0)
  );
}

/** Polls until `condition` is true. `description` names the step in the timeout error. */
async function waitUntil(
  demo: Demo,
  description: string,
  condition: () => Promise<boolean>,
): Promise<void> {
  const check = () => {
    demo.signal.throwIfAborted();
    return condition();
  };
  if (await pollUntil(STEP_TIMEOUT_MS, POLL_INTERVAL_MS, check)) return;
  throw new Problem(
    `The demo timed out after ${STEP_TIMEOUT_MS / 1_000} s waiting for ${description}. Its changes were rolled back.`,
  );
}

function keyOf({ prefix }: Demo, index: number): string {
  return `${prefix}${String(index).padStart(3, '0')}`;
}

function formatElapsed(sinceMs: number): string {
  return `${((performance.now() - sinceMs) / 1_000).toFixed(1)} s`;
}

function indent(table: string): string {
  return table.replaceAll(/^(?=.)/gm, '     ');
}

function textOf(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString();
}
