// Implements `kv.saga`. A *run* is one execution of a saga's steps (saga-run.ts). The process that
// works on a run holds its lease. If that lease expires, any process that has called `resume` takes
// the run over.

import { invalidArgument, KvError } from '../../../core/errors.js';
import { MAX_TTL_MS } from '../../../core/limits.js';
import { checkFlag, checkInteger, checkObject, checkSignal } from '../../api/checks.js';
import { bytesCodec, encodeText } from '../../api/codecs/codec.js';
import { isTransient, toPartialFailure } from '../../api/failures.js';
import { allowWhileClosing, type View } from '../../keys/view.js';
import type { StopOptions } from '../../api/types/queues.js';
import { parseStopTimeout } from '../stop-options.js';
import { forLease } from '../renewals.js';
import { TaskGroup } from '../task-group.js';
import { callGuarded } from '../../api/callback-errors.js';
import { isRetryable, warnOfError } from '../../api/error-warnings.js';
import { CombinedSignal } from '../../../core/signals.js';
import { RunLimiter, type RunPermit } from './run-limiter.js';
import { toSagaResult, parseRunLease, buildSagaStatus, UnreadableRunError } from './run-log.js';
import { SagaRun, type SagaDefinition } from './saga-run.js';
import type { Saga, SagaOptions, SagaResult, SagaStep } from '../../api/types/sagas.js';
import { cloneJson } from '../../api/entry.js';
import {
  checkOptions,
  checkNoExtra,
  checkNames,
  listOptions,
  checkNothingAfter,
} from '../../api/unknown-options.js';
import { checkOutsideCallback } from '../../api/running-callback.js';

const SAGA_OPTIONS = listOptions<SagaOptions>()([
  'retries',
  'concurrency',
  'leaseMs',
  'keepMs',
  'onError',
]);
const SAGA_STEP_OPTIONS = listOptions<SagaStep<unknown, unknown>>()([
  'name',
  'run',
  'undo',
  'undoOnFailure',
]);
const SAGA_RUN_OPTIONS = listOptions<Parameters<Saga<unknown>['run']>[2]>()(['signal']);

const DAY_MS = 86_400_000;
/**
 * The maximum number of runs that one `resume` works on at once. The permits of `RunLimiter` alone
 * do not bound that number, because a run gives up its permit during a long wait.
 */
const MAX_RESUMED_RUNS = 1_024;
/** The pauses between the tries of `learnIdentity`. */
const IDENTITY_PAUSES_MS = [20, 100, 500];
const UNFINISHED_RUN_ADVICE =
  'The run may still be open. Call run again with its id, or leave it to resume().';

export function createSaga<I, V>(
  view: View<V>,
  name: string,
  steps: readonly SagaStep<I, V>[],
  options: SagaOptions,
): Saga<I> {
  const { connection } = view;
  checkOptions('saga', SAGA_OPTIONS, options);
  const { retries = 5, concurrency, leaseMs = 10_000, keepMs = 7 * DAY_MS, onError } = options;
  const sagaKeys = view
    .toKv()
    .namespace(`saga/${checkName('name', name)}/`)
    .with({ consistency: 'QUORUM' });
  const leases = sagaKeys.namespace('open/').withCodec(bytesCodec);
  const saga: SagaDefinition<I, V> = {
    name,
    steps: checkSteps(steps),
    retries: checkInteger('retries', retries, 0, 1_000_000),
    leaseMs: checkInteger('leaseMs', leaseMs, 100, DAY_MS),
    keepMs: checkInteger('keepMs', keepMs, 60_000, MAX_TTL_MS),
    report(error, warn) {
      if (onError) callGuarded(connection, () => onError(error), 'An onError');
      else if (warn) warn();
      else if (!isRetryable(error))
        warnOfError(connection, `The Quorate saga ${JSON.stringify(name)} had an error`, error);
    },
    view,
    logs: sagaKeys.namespace('run/').withCodec(bytesCodec),
    leases,
    heldLeases: forLease(leases),
    connection,
  };
  const { closingSignal } = connection;
  if (concurrency !== undefined) checkInteger('concurrency', concurrency, 1, 1_000_000);
  const newLimiter = () => new RunLimiter(connection, concurrency);
  const limiter = newLimiter();
  for (const step of steps) checkNames('a step of a saga', SAGA_STEP_OPTIONS, step);
  return {
    async run(id, input, runOptions = {}, extra?: unknown) {
      checkNothingAfter('saga.run', extra);
      checkOutsideCallback('saga.run');
      checkNames('saga.run', SAGA_RUN_OPTIONS, runOptions);
      const { signal } = runOptions;
      checkId(id);
      const signals = signal === undefined ? [closingSignal] : [closingSignal, checkSignal(signal)];
      const { timeoutMs } = view.profile.write;
      const rejection = limiter.rejectIfFull(timeoutMs);
      if (rejection !== undefined) return rejection;
      const copy = cloneJson({ input });
      return withCombinedSignal(signals, async (anySignal) => {
        const permit = await limiter.acquire(timeoutMs, anySignal);
        return runToEnd(saga, id, copy.input, anySignal, permit).finally(() => permit.release());
      });
    },
    async status(id, extra?: unknown) {
      checkNoExtra('saga.status', extra);
      checkId(id);
      return connection.call(async () => {
        const lease = await saga.leases.getEntry(id);
        // The call has already started, so it may read the log even if the connection is closing.
        const log = await new SagaRun(
          { ...saga, logs: allowWhileClosing(saga.logs) },
          id,
        ).readLog();
        return log && buildSagaStatus<I>(log, lease, connection.wallMs());
      });
    },
    resume(extra?: unknown) {
      checkNoExtra('saga.resume', extra);
      const stopping = new AbortController();
      const tasks = new TaskGroup(connection);
      tasks.start(() =>
        withCombinedSignal([closingSignal, stopping.signal], (anySignal) =>
          resumeAll(saga, newLimiter(), tasks, anySignal),
        ),
      );
      const stop = async (stopOptions?: StopOptions): Promise<void> => {
        const timeoutMs = parseStopTimeout('the stop of saga.resume', stopOptions);
        const deadline = new AbortController();
        stopping.abort();
        if (timeoutMs !== undefined)
          void connection.pause(timeoutMs, tasks.allEnded).then(() => deadline.abort());
        await tasks.waitForAll(deadline.signal);
      };
      return { stop, [Symbol.asyncDispose]: stop };
    },
  };
}

/**
 * Creates the run if necessary, and then executes it, or waits while another process does, until it
 * finishes.
 */
async function runToEnd<I, V>(
  saga: SagaDefinition<I, V>,
  id: string,
  input: I,
  signal: AbortSignal,
  permit: RunPermit,
): Promise<SagaResult> {
  const { connection } = saga;
  await learnIdentity(saga, signal);
  const run = new SagaRun(saga, id);
  await run.begin(input, signal).catch((error: unknown) => {
    throw error instanceof KvError && error.outcome === 'unknown'
      ? toPartialFailure(error, UNFINISHED_RUN_ADVICE)
      : error;
  });
  permit.onProgress();
  for (let polls = 0; !signal.aborted; polls++) {
    const pause = () => connection.pause(connection.backoffMs(polls), signal);
    try {
      // `advance` returns undefined if it did not get the lease. Then only poll the log.
      const log = (await run.advance(signal, permit)) ?? (await run.readLog());
      if (log === undefined)
        throw invalidArgument('id', `the log of the run ${id} has been deleted`);
      if (log.isOver) {
        permit.onFinished();
        return toSagaResult(log);
      }
      await permit.releaseWhile(pause);
    } catch (error) {
      if (error instanceof UnreadableRunError) throw toPartialFailure(error, error.advice);
      if (!isTransient(error)) throw toPartialFailure(error, UNFINISHED_RUN_ADVICE);
      saga.report(error);
      await pause();
    }
  }
  throw toPartialFailure(
    new KvError('CANCELLED', `This process has stopped working on the run ${id}.`),
    UNFINISHED_RUN_ADVICE,
  );
}

/** Periodically scans the leases and takes over abandoned runs, until `signal` fires. */
async function resumeAll<I, V>(
  saga: SagaDefinition<I, V>,
  limiter: RunLimiter,
  tasks: TaskGroup,
  signal: AbortSignal,
): Promise<void> {
  const { connection, leases, leaseMs } = saga;
  const report = (error: unknown): void => (signal.aborted ? undefined : saga.report(error));
  const activeRunIds = new Set<string>();
  const resumeAbandonedRuns = async (): Promise<void> => {
    await learnIdentity(saga, signal);
    const { identity } = connection.map;
    // Starting at '\0' leaves out the empty key, which is not a valid run id.
    for await (const { key, value, version } of leases.scan({ gte: '\0', signal })) {
      const id = Buffer.from(key).toString();
      const { ttlMs = 0, cluster = '' } = parseRunLease(value) ?? {};
      // `isRecent` is only an optimization. It avoids asking the replicas about leases that were
      // just renewed.
      const isRecent = Math.abs(connection.wallMs() - version.wallMs) < ttlMs / 2;
      // A lease from another cluster came from a backup, and its steps must not be repeated.
      const isRestored = cluster !== '' && cluster !== identity;
      if (isRecent || isRestored || activeRunIds.has(id)) continue;
      if (activeRunIds.size === MAX_RESUMED_RUNS) return;
      const permit = await limiter.acquire(leaseMs, signal).catch(() => undefined);
      if (permit === undefined) return;
      activeRunIds.add(id);
      tasks.start(async () => {
        const log = await new SagaRun(saga, id).advance(signal, permit).catch(report);
        if (log?.isOver === true) permit.onFinished();
        activeRunIds.delete(id);
        permit.release();
      });
    }
  };
  while (!signal.aborted) {
    await resumeAbandonedRuns().catch(report);
    await connection.pause(connection.jitterMs(leaseMs / 2), signal);
  }
}

/**
 * Tries to learn the cluster's identity, the random id that its members agree on at their first
 * start. Leases record it, so that a cluster restored from a backup does not resume old runs. A
 * connection that was opened before that agreement must repeat the handshake to get it.
 */
async function learnIdentity<I, V>(saga: SagaDefinition<I, V>, signal: AbortSignal): Promise<void> {
  const { connection, view } = saga;
  if (!connection.hasConnected)
    await connection.waitUntilConnected(view.profile.write.timeoutMs, signal);
  for (const pauseMs of IDENTITY_PAUSES_MS) {
    if (connection.map.identity !== '' || signal.aborted) return;
    connection.discovery.refreshMembers(connection.nowMs());
    await connection.pause(pauseMs, signal);
  }
}

function withCombinedSignal<T>(
  signals: readonly AbortSignal[],
  work: (any: AbortSignal) => Promise<T>,
): Promise<T> {
  const anySignal = new CombinedSignal(...signals);
  return work(anySignal.signal).finally(() => anySignal.release());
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
  for (const [index, step] of all.entries()) {
    const field = `steps[${index}]`;
    checkObject(field, step);
    checkName(`${field}.name`, step.name);
    if (all.findIndex(({ name }) => name === step.name) < index)
      throw invalidArgument(`${field}.name`, 'is the name of an earlier step');
    if (typeof step.run !== 'function' || !['function', 'undefined'].includes(typeof step.undo)) {
      throw invalidArgument(field, 'run and undo must be functions');
    }
    if (checkFlag(`${field}.undoOnFailure`, step.undoOnFailure ?? false) && !step.undo)
      throw invalidArgument(`${field}.undoOnFailure`, 'requires an undo function');
  }
  return all;
}
