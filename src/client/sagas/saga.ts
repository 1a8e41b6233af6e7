// Implements `kv.saga` (Garcia-Molina and Salem, 1987): a sequence of steps that are either all
// completed or all undone. Each execution, called a run, stores a log of its progress and a lease
// that names the process working on it. `resume` takes over runs whose lease has expired.

import { invalidArgument, KvError } from '../../core/errors.js';
import { MAX_TTL_MS } from '../../core/limits.js';
import { bytesCodec, encodeText } from '../codec.js';
import type { Kv } from '../kv.js';
import { isTransient, partlyDone } from '../pattern-context.js';
import { forSteps } from '../steps.js';
import { Tasks } from '../tasks.js';
import { callGuarded } from '../reason.js';
import { checkFlag, checkInteger, checkObject, checkSignal } from '../requests/request-options.js';
import { FirstOf } from '../requests/signals.js';
import type { Transactor } from '../transactions/transactor.js';
import { RunLimiter, type RunPermit } from './run-limiter.js';
import { endOf, parseRunLease, statusOf, UnreadableRun } from './run-log.js';
import { Run, type Definition } from './run.js';
import type { Saga, SagaOptions, SagaResult, SagaStep } from './saga-types.js';
import { copyOfJson } from '../requests/entry.js';
import { checkOptions, KNOWN, reportExtra, reportUnknown } from '../requests/known-options.js';

const DAY_MS = 86_400_000;
/**
 * The maximum number of runs that one `resume` works on at once, including those that have released
 * their permits.
 */
const MAX_RESUMED = 1_024;
const IDENTITY_PAUSES_MS = [20, 100, 500];
const GOES_ON = 'The run may still be open. Call run again with its id, or leave it to resume().';

/**
 * Validates the definition and creates the saga. `kv` and `plain` cover the same keys: `kv` runs
 * transactions, and `plain` makes ordinary requests.
 */
export function sagaOn<I, V>(
  kv: Transactor<V>,
  plain: Kv<V>,
  name: string,
  steps: readonly SagaStep<I, V>[],
  options: SagaOptions,
): Saga<I> {
  checkOptions(kv.parts.connection, 'saga', KNOWN.saga, options);
  const {
    retries = 5,
    concurrency,
    leaseMs = 10_000,
    keepMs = 7 * DAY_MS,
    onError = warnIfUnreadable,
  } = options;
  const own = plain.namespace(`saga/${checkName('name', name)}/`).with({ consistency: 'QUORUM' });
  const saga: Definition<I, V> = {
    name,
    steps: checkSteps(steps),
    retries: checkInteger('retries', retries, 0, 1_000_000),
    leaseMs: checkInteger('leaseMs', leaseMs, 100, DAY_MS),
    keepMs: checkInteger('keepMs', keepMs, 60_000, MAX_TTL_MS),
    report: (thrown) => callGuarded(() => onError?.(thrown), 'An onError'),
    kv,
    logs: own.namespace('run/').withCodec(bytesCodec),
    leases: own.namespace('open/').withCodec(bytesCodec),
    connection: kv.parts.connection,
  };
  const { leaving } = saga.connection;
  if (concurrency !== undefined) checkInteger('concurrency', concurrency, 1, 1_000_000);
  const newLimiter = () => new RunLimiter(saga.connection, concurrency);
  const limiter = newLimiter();
  for (const step of steps)
    reportUnknown(saga.connection, 'a step of a saga', KNOWN.sagaStep, step);
  return {
    async run(id, input, given = {}) {
      reportUnknown(saga.connection, 'saga.run', KNOWN.sagaRun, given);
      const { signal } = given;
      checkId(id);
      const signals = signal === undefined ? [leaving] : [leaving, checkSignal(signal)];
      const copy = copyOfJson({ input }, saga.connection.strict);
      return untilAny(signals, async (any) => {
        const permit = await limiter.take(kv.parts.profile.write.timeoutMs, any);
        return runToEnd(saga, id, copy.input, any, permit).finally(() => permit.release());
      });
    },
    async status(id, extra?: unknown) {
      reportExtra(saga.connection, 'saga.status', extra);
      checkId(id);
      return saga.connection.call(async () => {
        const lease = await saga.leases.getEntry(id);
        const log = await new Run({ ...saga, logs: forSteps(saga.logs) }, id).readLog();
        return log && statusOf<I>(log, lease, saga.connection.wallMs());
      });
    },
    resume(extra?: unknown) {
      reportExtra(saga.connection, 'saga.resume', extra);
      const stopping = new AbortController();
      const tasks = new Tasks(saga.connection);
      tasks.start(() =>
        untilAny([leaving, stopping.signal], (any) => resumeAll(saga, newLimiter(), tasks, any)),
      );
      const stop = (): Promise<void> => {
        stopping.abort();
        return tasks.ended();
      };
      return { stop, [Symbol.asyncDispose]: stop };
    },
  };
}

function warnIfUnreadable(error: unknown): void {
  if (error instanceof UnreadableRun) process.emitWarning(`${error.message} ${error.advice}`);
}

/**
 * Creates the run if necessary, and then executes it, or waits while another process does, until it
 * finishes.
 */
async function runToEnd<I, V>(
  saga: Definition<I, V>,
  id: string,
  input: I,
  signal: AbortSignal,
  permit: RunPermit,
): Promise<SagaResult> {
  const { connection } = saga;
  await learnIdentity(saga, signal);
  const run = new Run(saga, id);
  await run.begin(input, signal).catch((error: unknown) => {
    throw error instanceof KvError && error.outcome === 'unknown'
      ? partlyDone(error, GOES_ON)
      : error;
  });
  for (let looks = 0; !signal.aborted; looks++) {
    const pause = () => connection.pause(connection.backoffMs(looks), signal);
    try {
      const log = (await run.advance(signal, permit)) ?? (await run.readLog());
      if (log === undefined)
        throw invalidArgument('id', `the log of the run ${id} has been deleted`);
      if (log.isOver) return endOf(log);
      await permit.releaseWhile(pause);
    } catch (error) {
      if (error instanceof UnreadableRun) throw partlyDone(error, error.advice);
      if (!isTransient(error)) throw partlyDone(error, GOES_ON);
      saga.report(error);
      await pause();
    }
  }
  throw partlyDone(
    new KvError('CANCELLED', `This process has stopped working on the run ${id}.`),
    GOES_ON,
  );
}

/** Periodically scans the leases and takes over abandoned runs, until `signal` fires. */
async function resumeAll<I, V>(
  saga: Definition<I, V>,
  limiter: RunLimiter,
  tasks: Tasks,
  signal: AbortSignal,
): Promise<void> {
  const { connection, leases, leaseMs } = saga;
  const report = (error: unknown): void => (signal.aborted ? undefined : saga.report(error));
  const working = new Set<string>();
  const look = async (): Promise<void> => {
    await learnIdentity(saga, signal);
    const { identity } = connection.view();
    for await (const { key, value, version } of leases.scan({ gte: '\0', signal })) {
      const id = Buffer.from(key).toString();
      const { ttlMs = 0, cluster = '' } = parseRunLease(value) ?? {};
      // `isRecent` is only an optimization. It avoids asking the replicas about leases that were
      // just renewed.
      const isRecent = Math.abs(connection.wallMs() - version.wallMs) < ttlMs / 2;
      // A lease from another cluster came from a backup, and its steps must not be repeated.
      const isRestored = cluster !== '' && cluster !== identity;
      if (isRecent || isRestored || working.has(id)) continue;
      if (working.size === MAX_RESUMED) return;
      const permit = await limiter.take(leaseMs, signal).catch(() => undefined);
      if (permit === undefined) return;
      working.add(id);
      tasks.start(async () => {
        await new Run(saga, id).advance(signal, permit).catch(report);
        working.delete(id);
        permit.release();
      });
    }
  };
  while (!signal.aborted) {
    await look().catch(report);
    await connection.pause(connection.spread(leaseMs / 2), signal);
  }
}

/**
 * Tries to learn the cluster's identity, which leases record. A connection that was opened before
 * the cluster agreed on its identity must repeat the handshake to get it.
 */
async function learnIdentity<I, V>(saga: Definition<I, V>, signal: AbortSignal): Promise<void> {
  const { connection, kv } = saga;
  if (!connection.isGreeted) await connection.greeted(kv.parts.profile.write.timeoutMs, signal);
  for (const pauseMs of IDENTITY_PAUSES_MS) {
    if (connection.view().identity !== '' || signal.aborted) return;
    connection.map.greetAgain(connection.nowMs());
    await connection.pause(pauseMs, signal);
  }
}

/** Runs `work` with a signal that fires when any of `signals` does. */
function untilAny<T>(
  signals: readonly AbortSignal[],
  work: (any: AbortSignal) => Promise<T>,
): Promise<T> {
  const any = new FirstOf(...signals);
  return work(any.signal).finally(() => any.release());
}

function checkId(id: string): void {
  if (encodeText('id', id).length === 0) throw invalidArgument('id', 'must not be empty');
}

function checkName(field: string, name: string): string {
  if (encodeText(field, name).length > 0 && !name.includes('/')) return name;
  throw invalidArgument(field, 'must not be empty or contain "/"');
}

function checkSteps<I, V>(steps: readonly SagaStep<I, V>[]): SagaStep<I, V>[] {
  const all = Array.isArray(steps) ? [...(steps as SagaStep<I, V>[])] : [];
  if (all.length === 0) throw invalidArgument('steps', 'must be an array of at least one step');
  for (const [at, step] of all.entries()) {
    const field = `steps[${at}]`;
    checkObject(field, step);
    checkName(`${field}.name`, step.name);
    if (all.findIndex(({ name }) => name === step.name) < at)
      throw invalidArgument(`${field}.name`, 'is the name of an earlier step');
    if (typeof step.run !== 'function' || !['function', 'undefined'].includes(typeof step.undo)) {
      throw invalidArgument(field, 'run and undo must be functions');
    }
    if (checkFlag(`${field}.undoOnFailure`, step.undoOnFailure ?? false) && !step.undo)
      throw invalidArgument(`${field}.undoOnFailure`, 'needs an undo');
  }
  return all;
}
