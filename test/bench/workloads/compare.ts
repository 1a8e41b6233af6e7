import { readFileSync, rmSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { formatCount } from '../../../cli/output/format.js';
import { MIN_MEMORY_BYTES } from '../../../src/core/memory-plan.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { builtCheckout } from '../../released/checkout.js';
import { putAll } from '../speed/callers.js';
import { cpuOf, untilQuiet } from '../speed/measured.js';
import { markdownTable } from '../speed/page.js';
import type { Processes } from '../speed/processes.js';
import { QuorateCluster } from '../speed/quorate.js';
import type { Data } from '../speed/task.js';
import { tell } from '../speed/turns.js';
import { REPORTS, STORES, WORKLOADS, type Workload } from './definitions.js';

const CALLERS = 64;
const PATIENT = { timeoutMs: 60_000 };
/** For all turns of a build together. One that is very slow makes fewer operations. */
const MAX_WORKLOAD_MS = 15_000;
const EXPIRY_WITHIN_MS = 60_000;
/** Fewer bytes than this for an operation are background work, and no saving. */
const NEGLIGIBLE_BYTES = 100;
const NODE_ENV = {
  QUORATE_MEMORY: `${MIN_MEMORY_BYTES / 2 ** 20}MiB`,
  NODE_OPTIONS: `--import ${new URL('quick-expiry.js', import.meta.url).href}`,
};

/** What one operation costs a node. */
interface Cost {
  readonly cpuMicros: number;
  readonly writtenBytes: number;
  /** The node was still removing expired keys, so the cost includes only a part of that work. */
  readonly isPartial: boolean;
}

/** The total cost of the operations of one turn. */
interface Turn extends Cost {
  readonly operations: number;
}

export interface Comparison {
  /** The commits to run beside this build. */
  readonly beside: readonly string[];
  /** Default: all. */
  readonly stores?: readonly string[];
  /** The names of workloads. Default: all. */
  readonly rows?: readonly string[];
}

/** Runs the workloads on one node of each build, in alternating runs. Returns a Markdown table. */
export async function compareWorkloads(
  processes: Processes,
  { beside, stores = Object.keys(STORES), rows }: Comparison,
): Promise<string> {
  const builds = [{}, ...beside.map((commit) => ({ checkout: builtCheckout(commit) }))];
  const workloads = WORKLOADS.filter(({ name }) => rows?.includes(name) ?? true);
  const lines: string[][] = [];
  for (const store of stores) {
    const data = STORES[store] as Data;
    tell(`${store}: storing ${formatCount(data.keys)} keys`);
    const nodes: QuorateCluster[] = [];
    for (const [at, build] of builds.entries())
      nodes.push(
        await QuorateCluster.start(processes, `${store}-${at}`, {
          size: 1,
          env: NODE_ENV,
          ...build,
        }),
      );
    await Promise.all(nodes.map((node) => fill(node, data)));
    for (const workload of workloads) {
      const costs = await measureCosts(nodes, workload, data);
      const cells = [store, workload.name, ...costs.map(formatCost), formatRatio(costs)];
      lines.push(cells);
      tell(cells.join(' | '));
    }
    for (const node of nodes) {
      await node.stop();
      rmSync(node.folder, { recursive: true });
    }
  }
  return markdownTable(
    ['Store', 'Workload', 'This build: CPU (µs) / bytes written', ...beside, 'CPU ratio'],
    lines,
  );
}

async function fill({ kv, pids }: QuorateCluster, data: Data): Promise<void> {
  await putAll(data, 0, (key, value) => kv.put(key, value, PATIENT));
  await untilQuiet(pids);
}

/** A turn's position affects its cost, so each build takes each position once. */
async function measureCosts(
  nodes: readonly QuorateCluster[],
  workload: Workload,
  data: Data,
): Promise<Cost[]> {
  // Nodes mostly wait for the expiry, so they can do that together.
  if (workload.awaitsExpiry)
    return Promise.all(
      nodes.map(async (node) => meanCost([await runTurn(node, workload, data, 0, 1)])),
    );
  const builds = nodes.map((node) => ({ node, turns: [] as Turn[] }));
  for (const round of builds.keys())
    for (const { node, turns } of [...builds.slice(round), ...builds.slice(0, round)])
      turns.push(await runTurn(node, workload, data, round, builds.length));
  return builds.map(({ turns }) => meanCost(turns));
}

function meanCost(turns: readonly Turn[]): Cost {
  const sum = (field: Exclude<keyof Turn, 'isPartial'>): number =>
    turns.reduce((total, turn) => total + turn[field], 0);
  return {
    cpuMicros: sum('cpuMicros') / sum('operations'),
    writtenBytes: sum('writtenBytes') / sum('operations'),
    isPartial: turns.some(({ isPartial }) => isPartial),
  };
}

/** Makes one round's share of the operations. The cost includes the compactions that follow. */
async function runTurn(
  node: QuorateCluster,
  workload: Workload,
  { keys }: Data,
  round: number,
  rounds: number,
): Promise<Turn> {
  const kv = node.kv.with(PATIENT);
  const [cpuSeconds, writtenBytes] = [await cpuOf(node.pids), readWrittenBytes(node)];
  const untilMs = performance.now() + MAX_WORKLOAD_MS / rounds;
  const share = Math.floor(workload.operations / rounds);
  let operations = 0;
  const call = async (): Promise<void> => {
    while (operations < share && performance.now() < untilMs)
      await workload.operate(kv, round * share + operations++, keys);
  };
  await Promise.all(Array.from({ length: CALLERS }, call));
  const isPartial = !(await awaitExpiry(
    node,
    keys + REPORTS,
    workload.awaitsExpiry ? EXPIRY_WITHIN_MS : 0,
  ));
  if (!isPartial) await untilQuiet(node.pids);
  return {
    operations,
    isPartial,
    cpuMicros: ((await cpuOf(node.pids)) - cpuSeconds) * 1e6,
    writtenBytes: readWrittenBytes(node) - writtenBytes,
  };
}

/** Waits until the node has only this many records left. False if it has more after `withinMs`. */
async function awaitExpiry(
  { endpoints }: QuorateCluster,
  records: number,
  withinMs: number,
): Promise<boolean> {
  const client = openUnaryClient(endpoints[0] as string, PATIENT);
  try {
    for (const untilMs = performance.now() + withinMs; ; await sleep(500)) {
      const { contents } = await client.status();
      if (contents && contents.keys + contents.tombstones <= records) return true;
      if (performance.now() >= untilMs) return false;
    }
  } finally {
    client.close();
  }
}

function readWrittenBytes({ pids }: QuorateCluster): number {
  return Number(/^write_bytes: (\d+)/m.exec(readFileSync(`/proc/${pids[0]}/io`, 'utf8'))?.[1]);
}

function formatCost({ cpuMicros, writtenBytes, isPartial }: Cost): string {
  return `${formatCount(cpuMicros)} / ${formatCount(writtenBytes)}${isPartial ? ' (still removing)' : ''}`;
}

/**
 * The CPU time of this build, divided by that of the cheapest other one. It is bold if it is over
 * 2, unless this build saves a larger factor in disk writes.
 */
function formatRatio([own, ...others]: readonly Cost[]): string {
  const [best] = others
    .filter(({ isPartial }) => !isPartial)
    .toSorted((a, b) => a.cpuMicros - b.cpuMicros);
  if (own === undefined || own.isPartial || best === undefined) return '';
  const ratio = own.cpuMicros / best.cpuMicros;
  const saving = best.writtenBytes / Math.max(own.writtenBytes, NEGLIGIBLE_BYTES);
  return ratio > Math.max(2, saving) ? `**${ratio.toFixed(2)}**` : ratio.toFixed(2);
}
