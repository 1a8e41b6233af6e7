// `kvctl bench` measures a cluster's throughput and latency. This file defines the options, picks
// the benchmark (a YCSB workload, compare-and-set, or staleness), and prints the results.

import { Option } from 'commander';
import { DEFAULT_CONSISTENCY } from '../../../src/core/quorums/consistency.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import type { BenchRun, BenchOptions } from './bench-run.js';
import { DISTRIBUTIONS, type Distribution } from './key-chooser.js';
import type { Benchmark } from './benchmark.js';
import type { LatencySummary } from '../../admin/latencies.js';
import { computeRoundLimit, ROUNDS, type RunLimit } from './load.js';
import { WORKLOADS, type Workload, type WorkloadName } from './workloads.js';
import { printable } from '../../output/byte-text.js';
import { withKv } from '../../options/connection.js';
import { formatCount, formatDuration, formatItems } from '../../output/format.js';
import { markIfPartial, usageError } from '../../output/failure.js';
import { numberColumn, note, printView, renderTable, type Column } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import { durationOption, type Settings } from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';

interface BenchFlags extends BenchOptions {
  readonly workload: WorkloadName | 'cas';
  readonly operations?: number;
  readonly seconds?: number;
  /** In milliseconds. */
  readonly warmup: number;
  readonly distribution?: Distribution;
  /** False with `--no-load`. */
  readonly load: boolean;
  readonly echo?: true;
  readonly staleness?: true;
}

const DEFAULT_SECONDS = 10;

export function benchCommand(): KvCommand {
  return new KvCommand('bench', 'measure throughput and latency with YCSB workloads')
    .choice(
      '--workload <name>',
      'workload to run (see below)',
      [...Object.keys(WORKLOADS), 'cas'],
      'A',
    )
    .count('--records <n>', 'number of records in the data set', 1, 10_000_000, 10_000)
    .count('--operations <n>', 'stop after this many operations', 1, 1e12)
    .count('--seconds <n>', `duration of the run (default: ${DEFAULT_SECONDS})`, 1, 86_400)
    .addOption(durationOption('--warmup', 'run this long before measuring', '1s'))
    .count('--in-flight <n>', 'maximum number of operations in flight', 1, 100_000, 256)
    .count('--rate <n>', 'start this many operations per second (open loop)', 1, 1_000_000)
    .count('--value-bytes <n>', 'size of each value', 0, DEFAULT_LIMITS.maxValueBytes, 256)
    .choice('--distribution <name>', 'distribution of requests across records', DISTRIBUTIONS)
    .option('--prefix <prefix>', "prefix for the benchmark's keys", 'bench/')
    .count('--seed <n>', 'random seed', 0, 0xffff_ffff, 1)
    .option('--no-load', 'skip loading, and reuse the records from an earlier run')
    .option('--echo', 'also measure a bare gRPC echo server as a baseline')
    .addOption(
      new Option(
        '--staleness',
        'measure the rate of stale reads for each pair of consistency levels instead',
      ).conflicts([
        'workload',
        'records',
        'operations',
        'warmup',
        'inFlight',
        'rate',
        'valueBytes',
        'distribution',
        'seed',
        'load',
        'echo',
      ]),
    )
    .details(
      `
Workloads:
${Object.entries(WORKLOADS)
  .map(
    ([name, { description, distribution }]) =>
      `  ${name.padEnd(4)} ${description} (${distribution})`,
  )
  .join('\n')}
  cas  uncontended compare-and-sets and LINEARIZABLE gets, alternating with QUORUM puts and gets,
       each for --seconds

By default, the benchmark keeps --in-flight operations running (closed loop). With --rate, it
schedules operations at a fixed rate however slowly the cluster responds (open loop), and measures
latency from the scheduled start. Operations beyond --in-flight wait in a queue.

Benchmark keys consist of --prefix, "user" and eight hexadecimal digits. The cas workload inserts
"quorum/" or "cas/" after the prefix. No other keys are written. The records are not deleted
afterwards.

--staleness writes a key through one replica, then reads it through a random replica after 0, 1, 10
and 100 ms. It accepts only --seconds and --prefix, and deletes its 16 keys when it finishes.

Examples:
  kvctl bench --workload put --seconds 20 --echo
  kvctl bench --workload B --rate 5000 --consistency ONE -o json`,
    )
    .run(async (settings, flags: BenchFlags) => {
      if (flags.prefix === '') throw usageError('--prefix: must not be empty');
      if (flags.staleness) {
        const { reportStaleness } = await import('./staleness-report.js');
        return reportStaleness(settings, flags.prefix, flags.seconds ?? DEFAULT_SECONDS);
      }
      if (flags.workload === 'cas') return measureCas(flags, settings);
      return measureWorkload(WORKLOADS[flags.workload], flags, settings);
    });
}

/**
 * A run ends when it reaches --operations or --seconds, or after `DEFAULT_SECONDS` if neither is
 * given.
 */
function computeRunLimit({ operations, seconds, rate }: BenchFlags): RunLimit {
  const maxOperations = operations ?? Infinity;
  if (seconds !== undefined) return { operations: maxOperations, durationMs: seconds * 1_000 };
  if (operations === undefined)
    return { operations: maxOperations, durationMs: DEFAULT_SECONDS * 1_000 };
  // At a fixed rate, the number of operations determines the duration.
  const durationMs = rate === undefined ? Infinity : (operations / rate) * 1_000;
  return { operations, durationMs };
}

async function load(run: Pick<BenchRun, 'load'>, records: number): Promise<void> {
  using progress = new Progress({ verb: 'loaded', items: 'records', total: records });
  await run
    .load((stored) => progress.update(stored))
    .catch((error: unknown) => {
      // Other puts may have succeeded or still be in flight, so the error must not claim that
      // nothing was written.
      throw markIfPartial(error, /* mayHaveWritten */ true);
    });
  progress.note(`loaded ${formatItems(records, 'record')}`);
}

async function measureWorkload(workload: Workload, flags: BenchFlags, settings: Settings) {
  const { records, valueBytes, inFlight, rate, distribution = workload.distribution } = flags;
  const { result, echo } = await withKv(settings, async (kv) => {
    const { BenchRun, sharedBytesCodec } = await import('./bench-run.js');
    const run = new BenchRun(kv.withCodec(sharedBytesCodec), flags, { ...workload, distribution });
    // The `put` workload reads nothing, so it needs no initial records.
    if (flags.load && flags.workload !== 'put') await load(run, records);
    const echoResult = await (flags.echo ? measureWithEcho : measureWithoutEcho)(run, flags);
    return { result: run.result(), echo: echoResult };
  });
  // The cluster's throughput as a multiple of the echo server's, rounded to two decimals. The
  // divisor is at least 1, to avoid a division by zero.
  const timesEcho =
    echo && Math.round((result.perSecond / Math.max(echo.perSecond, 1)) * 100) / 100;
  const view = {
    workload: flags.workload,
    consistency: settings.consistency ?? DEFAULT_CONSISTENCY,
    loop: rate === undefined ? 'closed' : 'open',
    inFlight,
    rate,
    records,
    valueBytes,
    distribution,
    ...result,
    echo,
    timesEcho,
  };
  const table = formatLatencyTable({
    ...result.latencies,
    ...(echo && { 'gRPC echo': echo.latency }),
  });
  const summary = `${formatCount(result.perSecond)} operations/s (${formatCount(result.operations)} in ${result.seconds.toFixed(1)} s)`;
  const compared = echo
    ? `, ${timesEcho} times the ${formatCount(echo.perSecond)}/s of a bare gRPC echo`
    : '';
  await printView(settings.output, view, `${table}\n${summary}${compared}\n`);
  noteErrors(result.errors);
  if (result.firstError !== undefined) note(`The first failure: ${printable(result.firstError)}`);
  if (result.missing > 0) note(`${formatItems(result.missing, 'read')} found no record`);
}

async function measureWithoutEcho(run: BenchRun, flags: BenchFlags): Promise<undefined> {
  note(`warming up for ${formatDuration(flags.warmup)}`);
  await run.warmUp(flags.warmup);
  note('measuring');
  await run.measure(computeRunLimit(flags));
}

/**
 * Measures the cluster and a bare gRPC echo server alternately, and returns the echo server's
 * result.
 */
async function measureWithEcho(run: BenchRun, flags: BenchFlags) {
  const { EchoRun } = await import('./echo-run.js');
  await using echo = await EchoRun.start(flags.valueBytes, flags.inFlight);
  note(`warming up the cluster and a bare gRPC echo server for ${formatDuration(flags.warmup)}`);
  await measureInRounds([run, echo], 'measuring both', flags);
  return echo.result();
}

/**
 * Alternates between the benchmarks, so that a temporary slowdown of the machine affects them all.
 */
async function measureInRounds(
  runs: readonly Benchmark<string>[],
  label: string,
  flags: BenchFlags,
) {
  for (const run of runs) await run.warmUp(flags.warmup);
  for (let round = 1; round <= ROUNDS; round++) {
    note(`${label}, round ${round} of ${ROUNDS}`);
    // Each round gets an equal share of the operations and of the duration.
    for (const run of runs) await run.measure(computeRoundLimit(computeRunLimit(flags)));
  }
}

async function measureCas(flags: BenchFlags, settings: Settings): Promise<void> {
  const { records, valueBytes, inFlight } = flags;
  if (flags.rate !== undefined || flags.echo === true || settings.consistency !== undefined) {
    throw usageError('--workload cas: cannot be combined with --rate, --echo or --consistency');
  }
  if (!flags.load)
    throw usageError(
      '--workload cas: cannot be combined with --no-load, because it always loads its records',
    );
  if (records < inFlight) throw usageError('--records: must be at least --in-flight');
  const result = await withKv(settings, async (kv) => {
    const { sharedBytesCodec } = await import('./bench-run.js');
    const { CasRun } = await import('./cas-run.js');
    const run = new CasRun(kv.withCodec(sharedBytesCodec), flags);
    await load(run, records);
    note(`warming up for ${formatDuration(flags.warmup)} each`);
    await measureInRounds([run], 'measuring', flags);
    return run.result();
  });
  const table = formatLatencyTable(result.measures, [
    numberColumn('PER SECOND', ([, it]) => formatCount(it.perSecond)),
  ]);
  const [casPercent, getsPercent] = [result.casOfPuts, result.linearOfQuorumGets].map((x) =>
    Math.round(x * 100),
  );
  const summary = `compare-and-sets at ${casPercent} % of the rate of QUORUM puts, LINEARIZABLE gets at ${getsPercent} % of QUORUM gets`;
  const view = { workload: 'cas', inFlight, records, valueBytes, ...result };
  await printView(settings.output, view, `${table}\n${summary}\n`);
  noteErrors(result.errors);
  // A compare-and-set loses if it finds another version than it expects.
  if (result.lost > 0) note(`${formatItems(result.lost, 'compare-and-set')} lost`);
}

function noteErrors(errors: Readonly<Record<string, number>>): void {
  for (const [code, times] of Object.entries(errors))
    note(`${formatItems(times, 'operation')} failed with ${code}`);
}

const LATENCY_COLUMNS = {
  MEAN: 'meanMs',
  P50: 'p50Ms',
  P90: 'p90Ms',
  P99: 'p99Ms',
  'P99.9': 'p999Ms',
  MAX: 'maxMs',
} as const;

/** Formats a table with a row for each kind of operation. */
function formatLatencyTable<T extends LatencySummary>(
  rows: Record<string, T>,
  extraColumns: Column<[string, T]>[] = [],
): string {
  const columns: Column<[string, T]>[] = [
    { title: 'OPERATION', cell: ([name]) => name },
    ...extraColumns,
    numberColumn('COUNT', ([, row]) => formatCount(row.count)),
  ];
  for (const [title, field] of Object.entries(LATENCY_COLUMNS))
    columns.push(numberColumn(title, ([, row]) => `${row[field].toFixed(2)} ms`));
  return renderTable(columns, Object.entries(rows));
}
