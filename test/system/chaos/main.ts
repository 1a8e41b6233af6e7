import { writeFileSync } from 'node:fs';
import { Command, InvalidArgumentError, Option } from 'commander';
import { toJsonLines } from '../../sim/clients/history.js';
import { builtUrl } from '../../support/paths.js';
import { Host, runAgainOnOwnHost } from '../hosts/host.js';
import { chaos, type ChaosResult, type ChaosOptions } from './chaos.js';
import { HostedCluster } from './hosted-cluster.js';
import { startLocalCluster } from './local-cluster.js';
import { describeFailures, describeRun, isClean } from './report.js';
import { builtCheckout, commitOf } from '../../released/checkout.js';
import { upgrade } from './upgrade.js';

interface Flags {
  readonly seed: number;
  readonly operations: number;
  readonly rounds: number;
  readonly clients: number;
  readonly think: number;
  readonly fault: number;
  readonly gap: number;
  readonly skew: number;
  readonly epoch: number;
  readonly minutes: number;
  readonly disk: boolean;
  readonly ignoreSyncs?: boolean;
  readonly hosts?: boolean;
  readonly largeStore?: true;
  readonly tls?: boolean;
  readonly upgrade?: string;
  readonly rate: number;
  readonly runs: number;
  readonly history?: string;
  readonly folder?: string;
}

const ASKED_WRONGLY = 2;
/** The exit code by which shells report SIGINT. */
const INTERRUPTED = 130;

const program = new Command('chaos')
  .description('Runs three real nodes under load and faults, and judges what their clients saw.')
  .option('--operations <count>', 'how many at the least', wholeNumber, 100_000)
  .option('--rounds <count>', 'how many faults of each kind at the least', wholeNumber, 1)
  .option(
    '--seed <seed>',
    'what is done, and to whom; when it happens no seed says',
    wholeNumber,
    1,
  )
  .option('--clients <count>', 'connections, one operation at a time on each', wholeNumber, 32)
  .option('--think <ms>', 'mean pause of a client between two operations', wholeNumber, 2)
  .option('--fault <ms>', 'mean length of a fault', wholeNumber, 1_000)
  .option('--gap <ms>', 'mean time from one fault to the next', wholeNumber, 2_500)
  .option('--skew <ms>', 'how far clocks are set off at the most, 100 or more', someSkew, 300_000)
  .option('--epoch <count>', 'for how many operations the same keys are used', wholeNumber, 3_000)
  .option('--minutes <count>', 'faults and load end then at the latest', wholeNumber, 20)
  .option('--no-disk', 'no faults of the disks, which need Linux and a C compiler')
  .option('--ignore-syncs', 'the disks ignore syncs of the log; the run must then fail')
  .addOption(
    new Option(
      '--hosts',
      'nodes, clients and a balancer in network namespaces; needs root',
    ).conflicts(['upgrade', 'runs']),
  )
  .addOption(
    new Option(
      '--large-store',
      'nodes read as on a large store: by iterators, and without their record cache',
    ).conflicts(['upgrade', 'hosts']),
  )
  .addOption(new Option('--tls', 'nodes and clients have identities').conflicts('upgrade'))
  .addOption(
    new Option(
      '--upgrade <ref>',
      'instead of faults: upgrade from the release at this git commit, with --gap between the steps',
    )
      .argParser(someCommit)
      .implies({ clients: 4, think: 50, disk: false }),
  )
  .option(
    '--rate <count>',
    'with --upgrade: operations a second of the steady load',
    atLeastOne,
    5_000,
  )
  .addOption(
    new Option('--runs <count>', 'how many runs, each with the next seed')
      .argParser(atLeastOne)
      .default(1)
      .conflicts('folder'),
  )
  .option('--folder <folder>', 'keep data and logs of the nodes there; default: they go')
  .option('--history <file>', 'write the history as JSON lines')
  .addHelpText(
    'after',
    `\nExits with 1 when something is illegal or undecided, when a node ended by itself or did not recover.`,
  )
  .exitOverride(({ exitCode }) => process.exit(exitCode === 0 ? 0 : ASKED_WRONGLY));

const flags = program.parse().opts<Flags>();
const ownHost = flags.hosts ? Host.ofThisProcess('clients') : undefined;
if (flags.hosts && ownHost === undefined) process.exit(await runAgainOnOwnHost());
if (flags.largeStore) {
  // The nodes inherit this.
  const preload = builtUrl('test/system/chaos/large-store-reads.js');
  process.env['NODE_OPTIONS'] = `${process.env['NODE_OPTIONS'] ?? ''} --import ${preload}`;
}
const chaosOptions: ChaosOptions = {
  seed: flags.seed,
  operations: flags.operations,
  rounds: flags.rounds,
  clients: flags.clients,
  thinkMs: flags.think,
  faultMs: flags.fault,
  gapMs: flags.gap,
  maxSkewMs: flags.skew,
  keys: { epochOperations: flags.epoch, hotKeys: 2, coolKeys: 30 },
  disks: flags.ignoreSyncs ? 'lying' : flags.disk ? 'faulty' : undefined,
  // The network plays no part in it.
  endsWithBadBlocks: flags.disk && !flags.ignoreSyncs && !flags.hosts,
  tls: flags.tls,
  withinMs: flags.minutes * 60_000,
  ...(flags.folder === undefined ? {} : { folder: flags.folder }),
};

const interrupt = new AbortController();
for (const name of ['SIGINT', 'SIGTERM'] as const) process.on(name, () => interrupt.abort());
try {
  const checkout = flags.upgrade === undefined ? undefined : builtCheckout(flags.upgrade);
  for (let seed = flags.seed; seed < flags.seed + flags.runs; seed++) {
    const result = await (checkout === undefined
      ? withFaults(seed)
      : upgrade(
          { ...chaosOptions, seed, checkout, perSecond: flags.rate },
          interrupt.signal,
          tell,
        ));
    if (flags.history !== undefined) writeFileSync(flags.history, toJsonLines(result.history));
    console.log(describeRun(result));
    if (!isClean(result)) {
      console.log(describeFailures(result));
      process.exitCode = 1;
      break;
    }
  }
} catch (error) {
  if (!interrupt.signal.aborted) throw error;
  process.exitCode = INTERRUPTED;
}

async function withFaults(seed: number): Promise<ChaosResult> {
  await using cluster = await (ownHost
    ? HostedCluster.start(chaosOptions, ownHost)
    : startLocalCluster(chaosOptions));
  // The `await` keeps the cluster from being disposed of before the run ends.
  return await chaos({ ...chaosOptions, seed }, cluster, interrupt.signal, tell);
}

function tell(line: string): void {
  process.stderr.write(`${line}\n`);
}

function someCommit(ref: string): string {
  try {
    return commitOf(ref);
  } catch {
    throw new InvalidArgumentError('This clone has no such commit. Try `git fetch --unshallow`.');
  }
}

function atLeastOne(text: string): number {
  if (wholeNumber(text) >= 1) return Number(text);
  throw new InvalidArgumentError('It must be 1 or more.');
}

function someSkew(text: string): number {
  const skewMs = wholeNumber(text);
  if (skewMs >= 100) return skewMs;
  throw new InvalidArgumentError('It must be 100 or more.');
}

function wholeNumber(text: string): number {
  const value = Number(text);
  if (/^\d+$/.test(text) && Number.isSafeInteger(value)) return value;
  throw new InvalidArgumentError('It must be a whole number.');
}
