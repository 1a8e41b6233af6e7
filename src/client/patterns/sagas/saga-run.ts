// Executes a run, which is one execution of a saga: performs its steps in order, or undoes them in
// reverse order after a permanent failure. A run is stored as two keys: a log of its progress, and
// a lease that names the process working on it. A step's writes and the new log commit together.

import { toLatin1 } from '../../../core/bytes.js';
import { invalidArgument, KvError, messageOf } from '../../../core/errors.js';
import {
  MAX_TRANSACTION_KEYS,
  type TransactionItem,
  type ItemWrite,
} from '../../../core/transactions/transaction.js';
import { encodeExpectation } from '../../../core/paxos/expectation.js';
import { isTransient } from '../../api/failures.js';
import type { Kv } from '../../api/types/kv.js';
import type { View } from '../../keys/view.js';
import { lockAgeOf } from '../../requests/lock-age.js';
import type { ClientOperation } from '../../requests/operation.js';
import { createGuardedController } from '../../api/callback-errors.js';
import { isResponseToAbort, warnOfError } from '../../api/error-warnings.js';
import { formatThrown } from '../../api/format-thrown.js';
import { cloneJson, encodeJson } from '../../api/entry.js';
import { linkToSignal, unlinkFromSignal } from '../../../core/signals.js';
import type { Connection } from '../../connection/connection.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import { updateKeys, type KeyValues } from '../../transactions/callback/update-keys.js';
import { isQueued } from '../../transactions/coalescing/key-queues.js';
import { listQueueNames } from '../../transactions/inserts.js';
import {
  readSendTime,
  Renewals,
  type RenewableLease,
  type RenewalRequest,
  type SendTime,
} from '../renewals.js';
import type { RunPermit } from './run-limiter.js';
import {
  parseRunLease,
  parseRunLog,
  collectStepResults,
  createOmittedResultError,
  UNREADABLE_RUN_LEASE,
  encodeRunRecord,
  UnreadableRunError,
  type DoneStep,
  type RunLog,
} from './run-log.js';
import { SagaAbort, type SagaStep } from '../../api/types/sagas.js';
import { StepChanges } from './step-changes.js';
import { DELETE } from '../../api/delete.js';

/** A step's transaction also writes the run's log and lease. */
const MAX_STEP_KEYS = MAX_TRANSACTION_KEYS - 2;
/** The bounds of the exponential backoff after a failed step. */
const [MIN_BACKOFF_MS, MAX_BACKOFF_MS] = [200, 60_000];
const MAX_ERROR_CHARACTERS = 1_000;
/** The log contains the results of all steps, and must fit in one value. */
const MAX_RESULT_BYTES = 32_768;
/** Read options that also ask the replicas how long the record has been unchanged. */
const READ_WITH_LOCK_AGE = { consistency: 'LINEARIZABLE', lockAge: true } as const;

/** A saga's steps, options and storage, as defined in this process. */
export interface SagaDefinition<I, V> {
  readonly name: string;
  readonly steps: readonly SagaStep<I, V>[];
  readonly retries: number;
  readonly leaseMs: number;
  readonly keepMs: number;
  /**
   * Passes an error to the application's `onError`. Without an `onError`, it calls `warn`. Without
   * either, it emits a general warning unless the error is retryable. Never throws.
   */
  readonly report: (error: unknown, warn?: () => void) => void;
  /** The application's keys. */
  readonly view: View<V>;
  /** Views of the logs and of the leases, both keyed by run id. */
  readonly logs: Kv<Uint8Array>;
  readonly leases: Kv<Uint8Array>;
  /**
   * Like `leases`, for requests that renew or end a lease. They do not wait behind other requests.
   */
  readonly heldLeases: Kv<Uint8Array>;
  readonly connection: Connection;
}

/**
 * One process's work on one run. A step's changes commit together with the log, and only while the
 * lease names this process. They therefore take effect exactly once, even if another process takes
 * over the run prematurely.
 */
export class SagaRun<I, V> {
  readonly #logKey: Uint8Array;
  readonly #leaseKey: Uint8Array;
  /** A random id that names this object in the lease. */
  readonly #holder: string;
  /** The encoded value that the lease has while this process holds it. */
  readonly #lease: Uint8Array;
  /**
   * When `begin` created the run with its lease. If it is set, `advance` need not acquire the
   * lease.
   */
  #createdAt: SendTime | undefined;
  /** The latest commit of a step, for which a renewal may have to wait. */
  #lastCommit:
    { readonly request: ClientOperation; readonly response: Promise<unknown> } | undefined;

  constructor(
    private readonly saga: SagaDefinition<I, V>,
    private readonly id: string,
  ) {
    const { view, name, connection, leaseMs } = saga;
    this.#logKey = view.storedKey(`saga/${name}/run/${id}`);
    this.#leaseKey = view.storedKey(`saga/${name}/open/${id}`);
    this.#holder = connection.randomId();
    const cluster = connection.map.identity;
    this.#lease = encodeRunRecord({ holder: this.#holder, ttlMs: leaseMs, cluster });
  }

  /** Reads the log. Returns undefined if the run does not exist. */
  async readLog(): Promise<RunLog | undefined> {
    return this.#parseLogOrThrow(
      await this.saga.logs.get(this.id, { consistency: 'LINEARIZABLE' }),
    );
  }

  /** Creates the run, held by this process, unless it exists. */
  async begin(input: I, signal: AbortSignal): Promise<void> {
    const startedAtMs = Math.floor(this.saga.connection.wallMs());
    const progress = { revision: 0, done: [], nextStep: this.saga.steps[0]?.name, failures: 0 };
    const log: RunLog = { input, startedAtMs, ...progress, isOver: false };
    const writes: ItemWrite[] = [
      { kind: 'put', value: encodeRunRecord(log) },
      { kind: 'put', value: this.#lease },
    ];
    const sent = readSendTime(this.saga.connection);
    if (await this.#updateLogAndLease(([stored]) => (stored ? [] : writes), signal))
      this.#createdAt = sent;
  }

  /**
   * Acquires the lease and executes steps until the run finishes, the lease is lost or `signal`
   * fires. Resolves with the last seen log, or undefined if the lease was not acquired.
   *
   * `permit` counts the run among the saga's concurrent runs. It is released during long waits.
   */
  async advance(signal: AbortSignal, permit: RunPermit): Promise<RunLog | undefined> {
    const { connection } = this.saga;
    const acquired = this.#createdAt ?? readSendTime(connection);
    const isHeld = this.#createdAt !== undefined || (await this.#acquireLease());
    this.#createdAt = undefined;
    if (!isHeld || signal.aborted) return undefined;
    // Aborted when this process stops working on the run, for example because it has lost the
    // lease.
    const ownership = createGuardedController(connection);
    const renewals = this.#startRenewals(ownership, acquired);
    ownership.signal.addEventListener('abort', () => renewals.stop());
    linkToSignal(signal, ownership);
    try {
      let log = await this.readLog();
      // A run that is finished or has no log needs no lease.
      if (log === undefined || log.isOver) await this.#replaceLease(undefined);
      while (log?.isOver === false && !ownership.signal.aborted) {
        log = await this.#executeStep(log, ownership, permit);
        if (log.failures === 0) continue;
        const pauseMs = Math.min(MIN_BACKOFF_MS * 2 ** (log.failures - 1), MAX_BACKOFF_MS);
        await permit.releaseWhile(() => connection.pause(pauseMs, ownership.signal));
      }
      return log;
    } catch (error) {
      if (error instanceof UnreadableRunError)
        await this.#replaceLease(encodeRunRecord(UNREADABLE_RUN_LEASE));
      throw error;
    } finally {
      unlinkFromSignal(signal, ownership);
      ownership.abort();
    }
  }

  /** Replaces the lease if this process still holds it. Undefined deletes it. */
  async #replaceLease(next: Uint8Array | undefined, options?: RenewalRequest): Promise<boolean> {
    const expect = { value: this.#lease };
    return (await this.saga.heldLeases.cas(this.id, { ...options, expect }, next ?? DELETE))
      .swapped;
  }

  /**
   * Acquires the lease unless another process holds it. The replicas measure how long the lease has
   * gone unrenewed, so its expiry does not depend on wall clocks.
   */
  async #acquireLease(): Promise<boolean> {
    const { leases, report } = this.saga;
    const found = await leases.getEntry(this.id, READ_WITH_LOCK_AGE);
    if (found === undefined) return this.#recreateLease();
    const lease = parseRunLease(found.value);
    if (lease?.holder === this.#holder) return true;
    if (lease === undefined) {
      const key = Buffer.from(this.#leaseKey).toString();
      report(
        new KvError('INVALID_ARGUMENT', `The key ${key} does not hold a lease, and is replaced.`),
      );
    } else if (lockAgeOf(found) < lease.ttlMs) return false;
    return (await leases.cas(this.id, { expect: { version: found.version } }, this.#lease)).swapped;
  }

  /**
   * Creates a missing lease if the run is unfinished. That happens only if someone has deleted the
   * lease manually.
   */
  #recreateLease(): Promise<boolean> {
    return this.#updateLogAndLease(([log, lease]) =>
      !lease && parseRunLog(log?.value)?.isOver === false
        ? [undefined, { kind: 'put', value: this.#lease }]
        : [],
    );
  }

  /** Commits the writes that `change` returns for the log and the lease. False if there are none. */
  async #updateLogAndLease(
    change: (current: KeyValues) => (ItemWrite | undefined)[],
    signal?: AbortSignal,
  ): Promise<boolean> {
    const { version } = await runLinearizable(this.saga.view, { signal }, (retry) =>
      updateKeys(retry, { keys: [this.#logKey, this.#leaseKey], change }),
    );
    return version !== undefined;
  }

  /**
   * Renews the lease, and aborts `ownership` if another process has taken it. An expired lease does
   * not stop the run, because each commit checks the lease.
   *
   * A renewal would abort a step's commit that is in flight, so the renewal waits for that commit,
   * which renews the lease too. It does not wait for a commit that is still queued in the
   * connection.
   */
  #startRenewals(ownership: AbortController, acquired: SendTime): Renewals {
    const { connection, leaseMs, report } = this.saga;
    const lease: RenewableLease = {
      durationMs: leaseMs,
      validMs: leaseMs,
      outlivesExpiry: true,
      renew: async (options) => {
        const commit = this.#lastCommit;
        // `waiting` means that the commit is still queued.
        if (commit && commit.request.state !== 'waiting') await commit.response.catch(() => {});
        return this.#replaceLease(this.#lease, options);
      },
      onError: report,
      onLost: () => ownership.abort(),
    };
    return new Renewals(connection, lease, acquired);
  }

  /** Tries the next step or undo once, and records the outcome in the log. */
  async #executeStep(log: RunLog, ownership: AbortController, permit: RunPermit): Promise<RunLog> {
    const { view, steps, retries, report } = this.saga;
    const { done, failed } = log;
    const isUndoing = Boolean(failed);
    if (!isUndoing) this.#checkStepNames(log);
    const { name } = (isUndoing ? done.at(-1) : this.#nextStep(log)) ?? {};
    // A log without `nextStep` may be from a definition with more steps.
    if (name === undefined) return this.#commit(log, {}, ownership, permit);
    const tx = new StepChanges(view);
    const { signal } = ownership;
    const id = `${Buffer.from(view.prefix).toString()}${this.saga.name}/${this.id}/${name}`;
    // The step gets a copy of the input and results, so that it cannot modify the log.
    const logCopy = cloneJson(log);
    const context = {
      input: logCopy.input as I,
      results: collectStepResults(logCopy),
      id,
      runId: this.id,
      failed: failed?.step === name,
      tx,
      signal,
    };
    const step = steps.find((candidate) => candidate.name === name);
    try {
      if (step === undefined) throw new Error(`the saga no longer has a step "${name}"`);
      const result: unknown = await permit.releaseWhile(() =>
        isUndoing ? step.undo?.(context) : step.run(context),
      );
      // A step that was told to stop may have returned in the middle of its work.
      if (signal.aborted) return log;
      const doneNow = isUndoing ? done.slice(0, -1) : [...done, this.#buildDoneEntry(name, result)];
      return await this.#commit(log, { done: doneNow }, ownership, permit, tx);
    } catch (thrown) {
      const warn = () => this.#warnOfStep(name, isUndoing, thrown);
      if (signal.aborted) {
        if (!isResponseToAbort(thrown, signal)) warn();
        return log;
      }
      if (thrown instanceof UnreadableRunError) throw thrown;
      report(thrown, warn);
      const error = formatThrown(thrown, MAX_ERROR_CHARACTERS, /* withName */ false);
      // A step is retried up to `retries` times, but an undo is retried indefinitely.
      const givesUp = !isUndoing && (thrown instanceof SagaAbort || log.failures >= retries);
      if (!givesUp)
        return this.#commit(log, { failures: log.failures + 1, error }, ownership, permit);
      const toUndo = step?.undoOnFailure === true ? [...done, { name }] : done;
      return this.#commit(log, { failed: { step: name, error }, done: toUndo }, ownership, permit);
    }
  }

  /**
   * Throws if the run has completed or begun a step that this definition lacks. If that step was
   * renamed, continuing would perform it again, with another idempotency key.
   */
  #checkStepNames({ done, nextStep }: RunLog): void {
    const { steps, name: saga } = this.saga;
    const names = [...done.map(({ name }) => name), ...(nextStep === undefined ? [] : [nextStep])];
    const unknown = names.find((name) => steps.every((step) => step.name !== name));
    if (unknown === undefined) return;
    throw invalidArgument(
      'steps',
      `the run "${this.id}" has reached the step "${unknown}", which the saga "${saga}" lacks in this process. Until such runs have finished, give a renamed step its old name, and keep a removed one as a step that does nothing`,
    );
  }

  #warnOfStep(step: string, isUndoing: boolean, thrown: unknown): void {
    // A step that aborts its run has not failed by mistake, and the run's result names the reason.
    if (!isUndoing && thrown instanceof SagaAbort) return;
    const { connection, name } = this.saga;
    const subject = `The ${isUndoing ? 'undo of the ' : ''}step ${JSON.stringify(step)} of the Quorate saga ${JSON.stringify(name)} failed`;
    warnOfError(connection, subject, thrown, ` in the run ${JSON.stringify(this.id)}`);
  }

  /**
   * Builds the log entry of a completed step. A result that cannot be stored is omitted. The step
   * has already taken effect, and treating it as failed would mean that it is never undone.
   */
  #buildDoneEntry(name: string, result: unknown): DoneStep {
    try {
      const { length } = encodeJson({ result });
      if (length <= MAX_RESULT_BYTES) return { name, result };
      throw new RangeError(`it has ${length} bytes`);
    } catch (cause) {
      const omitted = messageOf(cause).slice(0, MAX_ERROR_CHARACTERS);
      this.saga.report(createOmittedResultError(name, omitted));
      return { name, omitted };
    }
  }

  #nextStep({ done }: RunLog): SagaStep<I, V> | undefined {
    return this.saga.steps.find((step) => done.every(({ name }) => name !== step.name));
  }

  /**
   * Commits a change to the log together with the step's writes, and returns the resulting log.
   * Retries after transient failures. After an unknown outcome, the log's revision shows whether
   * the commit took effect.
   */
  async #commit(
    log: RunLog,
    change: Partial<RunLog>,
    ownership: AbortController,
    permit: RunPermit,
    tx = new StepChanges(this.saga.view),
  ): Promise<RunLog> {
    const { view, connection, keepMs, report } = this.saga;
    const next = { ...log, revision: log.revision + 1, failures: 0, error: undefined, ...change };
    next.nextStep = next.failed ? undefined : this.#nextStep(next)?.name;
    next.isOver = next.failed ? next.done.length === 0 : next.nextStep === undefined;
    const value = encodeRunRecord(next);
    const { keys, inserts } = tx.close();
    // The lease is checked by value, without reading it first, because each renewal changes its
    // version.
    const lease: TransactionItem = {
      key: this.#leaseKey,
      expect: encodeExpectation({ kind: 'value', value: this.#lease }),
      write: next.isOver ? { kind: 'delete' } : { kind: 'put', value: this.#lease },
    };
    // The log as the most recent try of the commit read it.
    let storedLog = log;
    if (keys.length > MAX_STEP_KEYS)
      throw invalidArgument('tx', `${keys.length} keys in one step, the limit is ${MAX_STEP_KEYS}`);
    // Set if a commit found that the lease no longer names this process.
    let isLeaseLost = false;
    const computeWrites = ([stored, ...current]: KeyValues): (ItemWrite | undefined)[] => {
      storedLog = this.#parseLogOrThrow(stored?.value) ?? log;
      const isRunDeleted = stored === undefined;
      if (isLeaseLost || isRunDeleted) {
        ownership.abort();
        return [];
      }
      // The log has moved on, for example because an earlier try took effect.
      if (storedLog.revision !== log.revision) return [];
      return [
        { kind: 'put', value, ttlMs: next.isOver ? keepMs : undefined },
        ...tx.computeWrites(current),
      ];
    };
    // Makes the commit conditional on the lease.
    const guard = {
      item: lease,
      onRequest: (request: ClientOperation, response: Promise<unknown>) =>
        void (this.#lastCommit = { request, response }),
      onFailed: () => void (isLeaseLost = true),
    };
    const allKeys = [this.#logKey, ...keys];
    // The connection's queues, one for each key, in which the commit waits behind other calls.
    const names = listQueueNames(connection, allKeys.map(toLatin1), inserts);
    const commit = () =>
      runLinearizable(view, {}, (retry) =>
        updateKeys(retry, { keys: allKeys, change: computeWrites, inserts, guard }),
      );
    for (let failures = 0; ; failures++) {
      try {
        const isContended = isQueued(connection, names);
        const { version } = await permit.commit(isContended, commit);
        return version ? (parseRunLog(value) as RunLog) : storedLog;
      } catch (error) {
        if (!isTransient(error)) throw error;
        if (ownership.signal.aborted) return log;
        report(error);
        await connection.pause(connection.backoffMs(failures), ownership.signal);
      }
    }
  }

  #parseLogOrThrow(bytes: Uint8Array | undefined): RunLog | undefined {
    const log = parseRunLog(bytes);
    if (bytes !== undefined && log === undefined)
      throw new UnreadableRunError(this.#logKey, this.#leaseKey);
    return log;
  }
}
