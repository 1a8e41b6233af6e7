import { sharedBytesCodec } from '../../../cli/bench/bench-run.js';
import { hash32 } from '../../../src/core/records/hash.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { connect } from '../../../src/index.js';
import { Trees } from '../../../src/replica/merkle/trees.js';
import { keyOf, pause, valueFor, type BenchCluster } from './bench-cluster.js';
import { diverge } from './divergence.js';
import type { Contents } from './frontier.js';
import { FreshnessCheck, serveUntil } from './foreground.js';
import type { BytesSent } from './kernel-counts.js';

/** Every wait gives up after this long. */
const PATIENCE_MS = 120_000;
/** Before latencies are measured. */
const WARM_UP_MS = 3_000;
const HEADER_AND_KEY_BYTES = 25 + 11;
const MIB = 1024 * 1024;
const IDS = ['n1', 'n2', 'n3'] as const;

/** One line of the result. */
export interface Figure {
  readonly measure: string;
  readonly what: string;
  readonly value: number | string;
  readonly unit: string;
  /** The target, in words. Absent if the figure has none. */
  readonly target?: string;
  readonly isMet?: boolean;
}

export interface Setting {
  readonly cluster: BenchCluster;
  readonly keys: number;
  readonly valueBytes: number;
  readonly diverged: number;
  readonly downSeconds: number;
  readonly idleSeconds: number;
  /** Writes a second while a node is down. */
  readonly writesPerSecond: number;
  /**
   * Gets and puts a second where latencies are measured, and where the cluster serves meanwhile.
   */
  readonly servedPerSecond: number;
  readonly tell: (progress: string) => void;
}

type Measure = (setting: Setting) => Promise<Figure[]>;

/** They run in this order, because the first ones need nodes that are warmed up. */
export const MEASURES = {
  idle,
  diverged,
  foreground,
  missed,
  rebuild,
  trees,
} as const satisfies Record<string, Measure>;

function sumOf(sent: BytesSent | undefined): number | undefined {
  return sent === undefined ? undefined : [...sent.values()].reduce((sum, bytes) => sum + bytes, 0);
}

/** `value` is at most `most`. */
function atMost(
  measure: string,
  what: string,
  value: number | undefined,
  unit: string,
  most: number,
): Figure {
  const target = `at most ${round(most)}`;
  return value === undefined
    ? { measure, what, value: 'not reached', unit, target, isMet: false }
    : { measure, what, value: round(value), unit, target, isMet: value <= most };
}

function round(value: number): number {
  return Number(value.toPrecision(4));
}

/** What all nodes hold, once they hold the same. */
async function converged({ cluster, tell }: Setting): Promise<Contents> {
  tell('waiting for equal replicas');
  const contents = await cluster.contentsOf('n1');
  if (!(await cluster.hold(contents, IDS, PATIENCE_MS))) {
    throw new Error('the replicas were not equal before the measure began');
  }
  return contents;
}

/** Checks key by key, without waiting, that the nodes hold these contents. */
async function mustHold({ cluster, tell }: Setting, contents: Contents, ids: readonly string[]) {
  tell('comparing what they hold, key by key');
  if (!(await cluster.hold(contents, ids, 0))) throw new Error('the contents differ after all');
}

/** Kills n3, edits its folder, and starts it again. */
async function divergeNode(setting: Setting, contents: Contents, count: number) {
  const { cluster, valueBytes, tell } = setting;
  tell(`killing n3 and changing ${count} of its keys`);
  const n3 = cluster.node('n3');
  await n3.stop('SIGKILL');
  const divergence = await diverge(cluster.folderOf('n3'), contents, count, valueBytes);
  const before = sumOf(await cluster.bytesSent(['n1', 'n2']));
  const launchedMs = performance.now();
  n3.launch();
  await cluster.connected();
  tell('n3 is back: waiting for equal replicas');
  return { ...divergence, before, launchedMs, connectedMs: performance.now() };
}

async function diverged(setting: Setting): Promise<Figure[]> {
  const { cluster } = setting;
  const contents = await converged(setting);
  const { merged, differingBytes, before, launchedMs, connectedMs } = await divergeNode(
    setting,
    contents,
    setting.diverged,
  );
  const isEqual = await cluster.agree(IDS, PATIENCE_MS);
  const equalMs = performance.now();
  const after = sumOf(await cluster.bytesSent(IDS));
  if (isEqual) await mustHold(setting, merged, IDS);
  const seconds = isEqual ? (equalMs - connectedMs) / 1_000 : undefined;
  const budget = 1.5 * differingBytes + 2_000_000;
  const figures = [
    atMost('diverged', 'equal again after the nodes are connected', seconds, 's', 5),
    {
      measure: 'diverged',
      what: 'the same after the process was started',
      value: round((equalMs - launchedMs) / 1_000),
      unit: 's',
    },
  ];
  if (before !== undefined && after !== undefined) {
    const exchanged = (after - before) / 1e6;
    figures.push(atMost('diverged', 'exchanged on the wire', exchanged, 'MB', budget / 1e6));
  }
  return figures;
}

async function idle(setting: Setting): Promise<Figure[]> {
  const { cluster, idleSeconds, tell } = setting;
  await converged(setting);
  await pause(3_000);
  tell(`leaving them alone for ${idleSeconds} s`);
  const sinceMs = performance.now();
  const before = await cluster.bytesSent(IDS);
  const cpuBefore = await cluster.cpuSeconds();
  const readsBefore = await storeReads(cluster);
  await pause(idleSeconds * 1_000);
  const after = await cluster.bytesSent(IDS);
  const cpuAfter = await cluster.cpuSeconds();
  const seconds = (performance.now() - sinceMs) / 1_000;
  const cpu = cpuAfter.map((used, i) => ((used - (cpuBefore[i] ?? 0)) / seconds) * 100);
  const reads = (await storeReads(cluster)) - readsBefore;
  const figures = [
    atMost('idle', 'CPU of the busiest node', Math.max(...cpu), '% of a core', 2),
    atMost('idle', 'reads of the store', reads, '', 0),
  ];
  if (before !== undefined && after !== undefined) {
    const rates = [...after].map(([pid, sent]) => (sent - (before.get(pid) ?? 0)) / seconds / 1e3);
    figures.push(atMost('idle', 'sent by the most talkative node', Math.max(...rates), 'kB/s', 5));
  }
  return figures;
}

async function storeReads(cluster: BenchCluster): Promise<number> {
  const reports = await Promise.all(IDS.map((id) => cluster.status(id)));
  return reports.reduce((sum, report) => sum + (report?.storeReads ?? 0), 0);
}

async function foreground(setting: Setting): Promise<Figure[]> {
  const { cluster, servedPerSecond, valueBytes, tell } = setting;
  const contents = await converged(setting);
  tell(`measuring latencies of ${servedPerSecond} gets and puts a second`);
  const serveFor = async (durationMs: number) => {
    const endMs = performance.now() + durationMs;
    return serveUntil(cluster.kv, servedPerSecond, valueBytes, () => performance.now() > endMs);
  };
  await serveFor(WARM_UP_MS);
  const quiet = await serveFor(10_000);
  const { merged } = await divergeNode(setting, contents, Math.floor(contents.length / 2));
  let isOver = false;
  const sinceMs = performance.now();
  // A process that has just started answers late whatever it does.
  await serveFor(WARM_UP_MS);
  const serving = serveUntil(cluster.kv, servedPerSecond, valueBytes, () => isOver);
  const isEqual = await cluster.hold(merged, IDS, PATIENCE_MS);
  const seconds = (performance.now() - sinceMs) / 1_000;
  isOver = true;
  const busy = await serving;
  const figure = (what: string, value: number, unit: string): Figure => ({
    measure: 'foreground',
    what,
    value: round(value),
    unit,
  });
  return [
    figure('p99 while all is quiet', quiet.p99Ms, 'ms'),
    atMost('foreground', 'p99 during anti-entropy', busy.p99Ms, 'ms', 2 * quiet.p99Ms),
    figure('errors', quiet.errors + busy.errors, ''),
    {
      measure: 'foreground',
      what: `half of the keys mended meanwhile`,
      value: isEqual ? round(seconds) : 'not reached',
      unit: 's',
    },
  ];
}

async function missed(setting: Setting): Promise<Figure[]> {
  const { cluster, keys, valueBytes, downSeconds, writesPerSecond, tell } = setting;
  await converged(setting);
  const reader = await connect({
    endpoints: cluster.nodes.map(({ endpoint }) => endpoint),
    codec: sharedBytesCodec,
  });
  const check = new FreshnessCheck(cluster.kv, reader, keys, valueBytes);
  let isOver = false;
  const n3 = cluster.node('n3');
  try {
    tell(`killing n3, then ${downSeconds} s of ${writesPerSecond} writes a second`);
    await n3.stop('SIGKILL');
    const reading = check.read(Math.max(100, writesPerSecond / 10), () => isOver);
    await check.write(writesPerSecond, downSeconds * 1_000);
    const contents = await cluster.contentsOf('n1');
    tell('n3 comes back');
    const launchedMs = performance.now();
    n3.launch();
    await cluster.connected();
    const connectedMs = performance.now();
    const isEqual = await cluster.agree(IDS, PATIENCE_MS);
    const equalMs = performance.now();
    isOver = true;
    await reading;
    if (isEqual) await mustHold(setting, contents, IDS);
    const seconds = isEqual ? (equalMs - launchedMs) / 1_000 : undefined;
    const { delivered, dropped, hinted } = await hintsOf(cluster);
    const figure = (what: string, value: number, unit: string): Figure => ({
      measure: 'missed',
      what,
      value: round(value),
      unit,
    });
    return [
      figure(`writes in ${downSeconds} s with a node down`, check.written, ''),
      atMost('missed', 'caught up after the process was started', seconds, 's', 10),
      figure('the same after the nodes are connected', (equalMs - connectedMs) / 1_000, 's'),
      figure('reads at QUORUM', check.reads, ''),
      atMost('missed', 'of them stale', check.stale, '', 0),
      figure('errors', check.errors, ''),
      figure('hints delivered', delivered, ''),
      figure('hints dropped, for anti-entropy', dropped, ''),
      atMost('missed', 'hints left', hinted, '', 0),
    ];
  } finally {
    isOver = true;
    await reader.close();
  }
}

/** The hints of the nodes that stayed up, after a moment to deliver the last ones. */
async function hintsOf(cluster: BenchCluster) {
  const endMs = performance.now() + PATIENCE_MS;
  while (true) {
    const reports = await Promise.all(['n1', 'n2'].map((id) => cluster.status(id)));
    const sum = { delivered: 0, dropped: 0, hinted: 0 };
    for (const report of reports) {
      sum.delivered += report?.hints.delivered ?? 0;
      sum.dropped += report?.hints.dropped ?? 0;
      for (const { keys } of report?.hints.owed ?? []) sum.hinted += keys;
    }
    if (sum.hinted === 0 || performance.now() > endMs) return sum;
    await pause(500);
  }
}

async function rebuild(setting: Setting): Promise<Figure[]> {
  const { cluster, valueBytes, servedPerSecond, tell } = setting;
  const contents = await converged(setting);
  const n3 = cluster.node('n3');
  tell('killing n3 and removing its folder');
  await n3.stop('SIGKILL');
  cluster.loseFolder('n3');
  let isOver = false;
  const serving = serveUntil(cluster.kv, servedPerSecond, valueBytes, () => isOver);
  const launchedMs = performance.now();
  n3.launch();
  await cluster.connected();
  const connectedMs = performance.now();
  tell('n3 is back with nothing');
  const isFull = await cluster.serves('n3', PATIENCE_MS);
  const fullMs = performance.now();
  isOver = true;
  const served = await serving;
  if (isFull) await mustHold(setting, contents, ['n3']);
  const bytes = contents.length * (HEADER_AND_KEY_BYTES + valueBytes);
  const rate = bytes / 1e6 / ((fullMs - connectedMs) / 1_000);
  return [
    {
      measure: 'rebuild',
      what: `${round(bytes / 1e6)} MB into an empty folder, once connected`,
      value: isFull ? round(rate) : 'not reached',
      unit: 'MB/s',
      target: 'at least 20',
      isMet: isFull && rate >= 20,
    },
    {
      measure: 'rebuild',
      what: 'full after the process was started',
      value: round((fullMs - launchedMs) / 1_000),
      unit: 's',
    },
    {
      measure: 'rebuild',
      what: 'p99 of the cluster meanwhile',
      value: round(served.p99Ms),
      unit: 'ms',
    },
    { measure: 'rebuild', what: 'errors', value: served.errors, unit: '' },
  ];
}

async function trees({ keys, valueBytes }: Setting): Promise<Figure[]> {
  const hashes = Uint32Array.from({ length: keys }, (_, i) => hash32(keyOf(i)));
  const key = keyOf(0);
  const [before, after] = [1, 2].map((wallMs) =>
    encodeRecord(key, {
      version: { wallMs, logical: 0, writerHi: 0, writerLo: 1 },
      tombstone: false,
      value: valueFor(0, valueBytes),
    }),
  );
  const all = new Trees();
  for (const hash of hashes) all.replace(hash, undefined, before);
  const sinceMs = performance.now();
  for (const hash of hashes) all.replace(hash, before, after);
  const microseconds = ((performance.now() - sinceMs) * 1_000) / keys;
  return [
    atMost('trees', 'memory of a node', all.sizeBytes / MIB, 'MiB', 8),
    { measure: 'trees', what: 'cost of an apply', value: round(microseconds), unit: 'µs' },
  ];
}
