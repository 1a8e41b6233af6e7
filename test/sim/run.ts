import { onFailedAssertion, setAssertionMode } from '../../src/core/invariant.js';
import type { Consistency } from '../../src/core/quorums/consistency.js';
import { operateMembers } from '../features/membership/member-changes.js';
import { droppedWithoutAbsences, withoutAbsences } from './check/absences.js';
import { checkAcknowledged } from './check/acknowledged.js';
import { checkChanges } from './check/changes.js';
import { countCommitPaths } from './check/commit-paths.js';
import { checkEqual } from './check/equal.js';
import type { Evidence, Violation } from './check/evidence.js';
import { checkExpiry } from './check/expiry.js';
import { checkFreshness } from './check/freshness.js';
import { checkGenuine } from './check/genuine.js';
import { checkLinearizable } from './check/linearizable.js';
import { checkOutcomes } from './check/outcomes.js';
import { checkBytesReleased } from './check/released-bytes.js';
import { checkRetries } from './check/retries.js';
import { checkUpkeep } from './check/upkeep.js';
import { checkVersions } from './check/versions.js';
import { checkWritable } from './check/writable.js';
import type { Defect } from './defects/defect.js';
import { rescue } from './world/cells.js';
import { COPYING, defaultFaults, FAULTS, REGION_FAULTS, type FaultName } from './world/faults.js';
import { isOfRounds, isRoundKey, type History } from './clients/history.js';
import { separateRegions } from './world/regions.js';
import { createStream } from './world/seed.js';
import { drawShape, type Shape, type ShapeOptions } from './world/shape.js';
import { Trace } from './world/trace.js';
import { COMMON_WORKLOADS, ORDINARY_WORKLOADS, type WorkloadName } from './clients/workload.js';
import { World } from './world/world.js';
import { installEarlierRelease, operateUpgrade } from './world/upgrades.js';
import { checkWatch } from './check/watches.js';
import { SimWatcher } from '../features/watch/sim-watcher.js';
import { SimBackups } from '../features/backup/sim-backups.js';
import { untilSettled } from '../features/transactions/transfers.js';

export interface SimRunOptions extends ShapeOptions {
  readonly faults?: readonly FaultName[];
  readonly workloads?: readonly WorkloadName[];
  readonly defect?: Defect;
  /** Lets the defect pass all assertions, so that the laws judge it. Default: as the test says. */
  readonly passesAssertions?: boolean;
  /** How many of the last steps to keep as text. Default: none. */
  readonly traceLines?: number;
  /** Makes the freshness check treat one level as another, to test the checker. */
  readonly countAs?: (level: Consistency) => Consistency;
  /** Overrides parts of the shape that the seed draws. */
  readonly shape?: Partial<Shape>;
}

export interface RunResult {
  readonly seed: number;
  readonly shape: Shape;
  readonly violations: readonly Violation[];
  /**
   * The assertions that failed, caught or not. They are violations too, unless the run passes them.
   */
  readonly assertions: readonly string[];
  /** Too few operations succeeded for the run to prove anything. */
  readonly isVoid: boolean;
  readonly history: History;
  readonly virtualMs: number;
  readonly events: number;
  readonly messages: number;
  /** How many operations clients began, and how many succeeded. */
  readonly operations: number;
  readonly succeeded: number;
  /** How many faults of each kind there were. */
  readonly faults: Readonly<Record<string, number>>;
  /** How often transactions took each path. */
  readonly commits: Readonly<Record<string, number>>;
  readonly traceHash: string;
  readonly trace: readonly string[];
}

/** All replicas must be equal within this much virtual time after healing. */
const CONVERGE_WITHIN_MS = 60_000;
const CONVERGE_POLL_MS = 100;
const STOP_WITHIN_MS = 10_000;
const START_WITHIN_MS = 60_000;
/** Longer than all bounded waits after healing together, so only a hang reaches it. */
const END_WITHIN_MS = 900_000;
/** Fewer successes before everything is healed prove nothing. */
const MIN_SUCCEEDED = 60;

/**
 * Performs one run: starts the cluster, injects faults under load, heals them, waits for
 * convergence, and checks the laws. The same options give the same result.
 */
export async function run(options: SimRunOptions): Promise<RunResult> {
  // The `shownBy` seeds of planted defects assume a run in which the access record does not change.
  const shape = {
    ...drawShape(options),
    ...(options.defect && { hasAccess: false }),
    ...(options.faults?.some((name) => COPYING.has(name)) && { hasCopies: true }),
    ...options.shape,
  };
  const trace = new Trace(options.traceLines ?? 0);
  const names = options.workloads ?? (options.defect ? COMMON_WORKLOADS : ORDINARY_WORKLOADS);
  const world = new World(shape, trace, names, options.defect);
  // Watchers, and most backups, take part only in runs without a defect or chosen workloads.
  const isOrdinary = options.defect === undefined && options.workloads === undefined;
  const backups =
    shape.favorsTransactions ||
    ((isOrdinary || names.includes('transfers')) && options.seed % 4 === 2)
      ? new SimBackups(world)
      : undefined;
  const watchers = (isOrdinary ? ['w1', 'w2', 'w3'] : []).map(
    (name) => new SimWatcher(world, name),
  );
  const faults: Record<string, number> = {};
  const commits: Record<string, number> = {};
  const stopCounting = countCommitPaths(commits);
  const onStray = (error: unknown) => world.problem(`nobody caught: ${describe(error)}`);
  process.on('unhandledRejection', onStray);
  const assertions = new Set<string>();
  const mode = setAssertionMode('thorough');
  const { passesAssertions = mode === 'report-only' } = options;
  if (passesAssertions) setAssertionMode('report-only');
  const stopListening = onFailedAssertion((error) => {
    if (assertions.has(error.message)) return;
    assertions.add(error.message);
    trace.say(world.kernel.nowMs, '', `-- assertion failed: ${error.message}`);
    if (!passesAssertions) world.problem(`assertion failed: ${describe(error)}`);
  });
  try {
    await world.kernel.run(() =>
      runPhases(world, options.faults ?? faultsFor(shape), faults, watchers, backups),
    );
  } catch (error) {
    world.problem(describe(error));
  } finally {
    // Node.js reports unhandled rejections between two turns of the event loop.
    await new Promise(setImmediate);
    process.off('unhandledRejection', onStray);
    stopListening();
    stopCounting();
    setAssertionMode(mode);
  }
  const history = world.recorder.history();
  const evidence = world.evidence();
  const succeeded = history.filter(({ status }) => status === 'ok');
  const underFaults = succeeded.filter(({ callMs }) => callMs < world.healedMs);
  const { steps, callbacks } = world.transactions;
  const transacted = [...steps, ...callbacks.steps].filter(({ status }) => status === 'ok').length;
  const unrecorded =
    world.oneKey.sightings.length +
    world.pipelines.succeeded +
    world.writePairs.pairs.length +
    world.weakWrites.succeeded;
  trace.mixMs(world.kernel.nowMs);
  trace.mix(world.kernel.fired);
  return {
    seed: options.seed,
    shape,
    violations: [
      ...world.problems.map((problem) => ({
        law: 'clean-run' as const,
        key: '',
        problem,
        entries: [],
      })),
      ...world.broken,
      ...world.network.deliveries.violations,
      ...world.access.violations,
      ...world.oneKey.judge(),
      ...(world.clocksSane ? world.pipelines.judge(Object.keys(faults).length > 0) : []),
      ...(world.clocksSane ? world.writePairs.judge() : []),
      ...world.weakWrites.judge(evidence),
      ...judge(history, evidence, options.countAs),
      ...((await backups?.judge(history, evidence)) ?? []),
      ...world.transactions.judge(world.clocksSane ? backups?.taken : []),
      ...watchers.flatMap((watcher) => checkWatch(watcher, history, evidence, steps)),
    ],
    assertions: [...assertions],
    isVoid: underFaults.length + transacted + unrecorded < MIN_SUCCEEDED,
    history,
    virtualMs: world.kernel.nowMs,
    events: world.kernel.fired,
    messages: world.network.arrivals,
    operations: history.length + steps.length + callbacks.steps.length,
    succeeded: succeeded.length + transacted,
    faults,
    commits,
    traceHash: trace.hash(),
    trace: trace.lines(),
  };
}

/** With regions, about every third fault hits a whole region. */
function faultsFor({ seed, hasRegions }: Shape): readonly FaultName[] {
  const regional = hasRegions ? Array.from({ length: 6 }, () => REGION_FAULTS).flat() : [];
  return [...defaultFaults(seed), ...regional];
}

function describe(error: unknown): string {
  return error instanceof Error ? (error.stack ?? error.message) : String(error);
}

/** Checks the history and the evidence against the laws of reads and writes. */
export function judge(
  history: History,
  evidence: Evidence,
  countAs?: (level: Consistency) => Consistency,
): Violation[] {
  const all = history;
  const unequal = checkEqual(evidence);
  const dropped = droppedWithoutAbsences(evidence);
  [history, evidence] = withoutAbsences(
    all.filter((entry) => !isOfRounds(entry)),
    { ...evidence, stored: evidence.stored.filter(({ key }) => !isRoundKey(key)) },
  );
  return [
    ...checkAcknowledged(history, { ...evidence, dropped }),
    ...checkFreshness(history, evidence, countAs),
    ...checkGenuine(history, evidence),
    ...unequal,
    ...checkVersions(history, evidence),
    ...checkRetries(history, evidence),
    ...checkOutcomes(history, evidence),
    ...checkExpiry(history, evidence),
    ...checkLinearizable(all),
    ...checkChanges(all, evidence),
    ...checkUpkeep(evidence),
    ...checkWritable(all, evidence),
  ];
}

async function runPhases(
  world: World,
  faults: readonly FaultName[],
  counts: Record<string, number>,
  watchers: readonly SimWatcher[],
  backups: SimBackups | undefined,
): Promise<void> {
  const { kernel, shape } = world;
  if (shape.hasRegions) separateRegions(world);
  if (shape.upgrades) installEarlierRelease(world);
  for (const node of world.nodes) node.start();
  await until(world, 'every node serves', START_WITHIN_MS, () =>
    world.members.nodes.every(
      ({ node }) => node?.replica.connected === true && node.replica.memberList.hasAllPartitions,
    ),
  );
  // An early fault can keep a new cluster from enabling transactions for the whole run.
  if (shape.favorsTransactions || shape.upgrades)
    await until(world, 'transactions are enabled', START_WITHIN_MS, () => hasTransactions(world));
  const clients = Array.from({ length: shape.clients }, (_, i) => world.addClient(shape.nodes + i));
  for (const client of await Promise.all(clients)) world.startWorkload(client);
  for (const [i, watcher] of watchers.entries()) await watcher.start(watchers[i - 2]);
  world.backUp();
  const backingUp = backups?.run();
  const changing = shape.hasAccess ? world.access.change() : undefined;
  await Promise.all([
    injectFaults(world, faults, counts),
    shape.upgrades && operateUpgrade(world),
    shape.spares > 0 && operateMembers(world, counts),
  ]);
  world.heal(createStream(shape.seed, 'heal'));
  kernel.schedule(END_WITHIN_MS, undefined, () => {
    throw new Error(`the run has not ended ${END_WITHIN_MS} ms after healing`);
  });
  await kernel.sleep(1_000);
  await world.stopClients(STOP_WITHIN_MS);
  // A write whose caller has given up must not arrive during the final checks.
  const lateMs = world.network.lastSlowArrivalMs + 1_000 - kernel.nowMs;
  if (lateMs > 0) await kernel.sleep(lateMs);
  if (changing !== undefined) await changing;
  if (backingUp !== undefined) await backingUp;
  if (shape.spares > 0) await world.members.untilOver(CONVERGE_WITHIN_MS);
  await until(world, 'every node serves again', CONVERGE_WITHIN_MS, () =>
    world.members.nodes.every(
      ({ node }) => node?.replica.connected === true && node.replica.memberList.hasAllPartitions,
    ),
  );
  if (shape.endsWithRescue) {
    // The only survivor may have just joined, and an SDK learns of it only from the other members.
    await until(world, 'the watchers know every member', CONVERGE_WITHIN_MS, () =>
      watchers.every((watcher) => world.members.nodes.every(({ id }) => watcher.knowsMember(id))),
    );
    await untilSettled(world);
    await untilEqual(world);
    if (await rescue(world)) counts['rescue'] = 1;
  }
  await converge(world, watchers);
}

/** Injects faults, a few at once and each for a while, until the fault phase ends. */
async function injectFaults(
  world: World,
  names: readonly FaultName[],
  counts: Record<string, number>,
): Promise<void> {
  const { kernel, shape } = world;
  const stream = createStream(shape.seed, 'faults');
  const endMs = kernel.nowMs + shape.faultsMs;
  let atOnce = 0;
  while (kernel.nowMs < endMs) {
    await kernel.sleep(Math.min(stream.exponential(shape.faultGapMs), endMs - kernel.nowMs));
    if (kernel.nowMs >= endMs || atOnce >= shape.faultsAtOnce || names.length === 0) continue;
    const name = stream.pick(names);
    const end = FAULTS[name](world, stream);
    if (end === undefined) continue;
    counts[name] = (counts[name] ?? 0) + 1;
    kernel.trace.mixText(name);
    kernel.trace.say(kernel.nowMs, '', `-- ${name}`);
    atOnce++;
    const durationMs = Math.min(stream.pick(shape.faultLastsMs), endMs - kernel.nowMs);
    kernel.schedule(stream.between(durationMs / 2, durationMs), undefined, () => {
      kernel.trace.say(kernel.nowMs, '', `-- end of ${name}`);
      atOnce--;
      end();
    });
  }
}

/**
 * Waits, without reading, until the nodes have repaired themselves. Then reads every key at QUORUM,
 * scans all keys, and writes and reads each once more.
 */
async function converge(world: World, watchers: readonly SimWatcher[]): Promise<void> {
  const { shape } = world;
  await untilSettled(world);
  await untilEqual(world);
  if (shape.hasAccess) await world.access.untilReached();
  await world.collectScrubErrors();
  // A rescue may leave none of the first members running.
  const { members } = shape.endsWithRescue ? world.members.layout.list : shape;
  const reader = await world.addClient(shape.nodes, members);
  for (const key of shape.keys) await reader.get(key, { level: 'QUORUM' });
  for (const key of shape.roundKeys) await reader.getValue(key, { level: 'LINEARIZABLE' });
  if (world.counters.isUsed) world.counters.judge(await reader.counter.get());
  await reader.scan('key/', 'key0', false, 7, { level: 'QUORUM' });
  if (watchers.length > 0) await Promise.all(watchers.map((watcher) => watcher.finish()));
  world.settledMs = world.kernel.nowMs;
  const timeout = { timeoutMs: 2_000 };
  for (const key of shape.keys) {
    await reader.put(key, { level: 'QUORUM', ...timeout });
    await reader.get(key, { level: 'QUORUM' });
  }
  for (const key of shape.roundKeys) {
    await reader.putLinear(key, false, { level: 'LINEARIZABLE', ...timeout });
    if (key.startsWith('mix/')) await reader.put(key, { level: 'QUORUM', ...timeout });
    await reader.getValue(key, { level: 'LINEARIZABLE' });
  }
  if (world.transactions.steps.length + world.transactions.callbacks.steps.length > 0) {
    const isPossible = !world.isAbstaining() && hasTransactions(world);
    if (!(await reader.transferAll()) && isPossible)
      world.problem(
        `no transaction commits after the healing: ${world.transactions.steps.at(-1)?.error}`,
      );
  }
  world.broken.push(...(await checkBytesReleased(world)));
  // A horizon reaches the nodes one by one. Judge them only when it has reached all.
  await untilEqual(world);
}

function hasTransactions({ members }: World): boolean {
  return members.nodes.every(({ node }) =>
    node?.replica.features.report.final.includes('transactions'),
  );
}

async function untilEqual(world: World): Promise<void> {
  const { kernel } = world;
  const healedMs = kernel.nowMs;
  for (let left = world.disagreement(); left !== ''; left = world.disagreement()) {
    if (kernel.nowMs - healedMs > CONVERGE_WITHIN_MS) {
      world.problem(`not equal ${CONVERGE_WITHIN_MS} ms after healing: ${left}`);
      // Every key is written after this, which makes its replicas equal.
      world.broken.push(...checkEqual(world.evidence()));
      return;
    }
    await kernel.sleep(CONVERGE_POLL_MS);
  }
}

async function until(
  world: World,
  what: string,
  withinMs: number,
  holds: () => boolean,
): Promise<void> {
  const endMs = world.kernel.nowMs + withinMs;
  while (!holds()) {
    if (world.kernel.nowMs > endMs) throw new Error(`after ${withinMs} ms still not so: ${what}`);
    await world.kernel.sleep(10);
  }
}
