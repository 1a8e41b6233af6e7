import { KvError } from '../../core/errors.js';
import { jsonCodec } from '../codec.js';
import type { Kv } from '../kv.js';
import { lockAgeOf } from '../locks/lease-record.js';
import { encodeValue } from '../requests/entry.js';
import { abortWith, releaseFrom } from '../requests/signals.js';
import type { Session } from '../session.js';
import { changeTogether, type Held } from '../transactions/together.js';
import type { Transactor } from '../transactions/transactor.js';
import { logIn, resultsOf, toBytes, type Hold, type RunLog } from './run-log.js';
import { SagaAbort, type SagaStep } from './saga-types.js';
import { StepChanges } from './step-changes.js';

/** The pause after a failure doubles from the first to the second. */
const [FIRST_PAUSE_MS, LONGEST_PAUSE_MS] = [200, 60_000];
const MAX_ERROR_CHARACTERS = 1_000;
/** The log has the results of all steps, and must fit one value. */
const MAX_RESULT_BYTES = 32_768;
const WITH_AGE = { consistency: 'LINEARIZABLE', lockAge: true } as const;

/** A saga as one process has defined it. */
export interface Definition<I, V> {
  readonly name: string;
  readonly steps: readonly SagaStep<I, V>[];
  readonly retries: number;
  readonly leaseMs: number;
  readonly keepMs: number;
  /** Never throws. */
  readonly report: (error: unknown) => void;
  readonly kv: Transactor<V>;
  readonly logs: Kv<RunLog>;
  readonly holds: Kv<Hold>;
  readonly session: Session;
}

/**
 * One process's work on one run. The changes of a step commit together with the log, and only while
 * the hold names this process. So they take effect once, even if the run was taken over too early.
 */
export class Run<I, V> {
  /** Of the log and of the hold. */
  readonly #keys: readonly Uint8Array[];
  readonly #hold: Hold;

  constructor(
    private readonly saga: Definition<I, V>,
    private readonly id: string,
  ) {
    const { kv, name, session, leaseMs } = saga;
    this.#keys = ['run', 'open'].map((kind) => kv.storedKey(`saga/${name}/${kind}/${id}`));
    this.#hold = { holder: session.randomId(), ttlMs: leaseMs, cluster: session.view().identity };
  }

  /** Creates the run, held by this process, unless it exists. */
  async begin(input: I, signal: AbortSignal): Promise<void> {
    const startedAtMs = Math.floor(this.saga.session.wallMs());
    const log: RunLog = { input, startedAtMs, revision: 0, done: [], failures: 0, isOver: false };
    const writes = [log, this.#hold].map((record) => ({ value: toBytes(record) }));
    await this.saga.kv.call({ signal }, (effort) =>
      changeTogether(effort, this.#keys, ([held]) => (held ? [] : writes)),
    );
  }

  /** Works on the run, unless another process does. Resolves with the log as it was last seen. */
  async advance(signal: AbortSignal): Promise<RunLog | undefined> {
    const { logs, session } = this.saga;
    const isHeld = await this.#take();
    let log = await logs.get(this.id, { consistency: 'LINEARIZABLE' });
    if (!isHeld || signal.aborted) return log;
    const holding = new AbortController();
    abortWith(signal, holding);
    void this.#renew(holding);
    try {
      while (log?.isOver === false && !holding.signal.aborted) {
        log = await this.#step(log, holding);
        if (log.failures === 0) continue;
        await session.pause(
          Math.min(FIRST_PAUSE_MS * 2 ** (log.failures - 1), LONGEST_PAUSE_MS),
          holding.signal,
        );
      }
      return log;
    } finally {
      releaseFrom(signal, holding);
      holding.abort();
    }
  }

  /** Replicas measure the silence of the holder, so no wall clock decides this. */
  async #take(): Promise<boolean> {
    const { holds } = this.saga;
    const found = await holds.getEntry(this.id, WITH_AGE);
    if (found?.value.holder === this.#hold.holder) return true;
    if (found === undefined) return this.#takeUnheld();
    if (lockAgeOf(found) < found.value.ttlMs) return false;
    return (await holds.cas(this.id, { expect: { version: found.version } }, this.#hold)).swapped;
  }

  /** A run without a hold has ended, unless somebody has deleted the hold by hand. */
  async #takeUnheld(): Promise<boolean> {
    const writesOn = ([log, hold]: Held) =>
      !hold && logIn(log?.value)?.isOver === false
        ? [undefined, { value: toBytes(this.#hold) }]
        : [];
    return (
      (await this.saga.kv.call({}, (effort) => changeTogether(effort, this.#keys, writesOn))) !==
      undefined
    );
  }

  async #renew(holding: AbortController): Promise<void> {
    const { holds, session, leaseMs, report } = this.saga;
    for (;;) {
      await session.pause(0.3 * leaseMs, holding.signal);
      if (holding.signal.aborted) return;
      const renewed = await holds
        .cas(this.id, { expect: { value: this.#hold } }, this.#hold)
        .catch(report);
      if (renewed?.swapped === false) holding.abort();
    }
  }

  /** Tries the next step or undo once, and logs what came of it. */
  async #step(log: RunLog, holding: AbortController): Promise<RunLog> {
    const { kv, steps, retries, report } = this.saga;
    const { done, failed } = log;
    const { name } = (failed ? done.at(-1) : this.#nextStep(log)) ?? {};
    // The program may have fewer steps than when the run began.
    if (name === undefined) return this.#commit(log, {}, holding);
    const tx = new StepChanges(kv);
    const { signal } = holding;
    const id = `${Buffer.from(kv.parts.prefix).toString()}${this.saga.name}/${this.id}/${name}`;
    const context = {
      ...structuredClone({ input: log.input as I, results: resultsOf(log) }),
      id,
      tx,
      signal,
    };
    try {
      const step = steps.find((one) => one.name === name);
      if (step === undefined) throw new Error(`the saga has no step "${name}" any more`);
      const result: unknown = await (failed ? step.undo?.(context) : step.run(context));
      return await this.#commit(
        log,
        { done: failed ? done.slice(0, -1) : [...done, this.#doneWith(name, result)] },
        holding,
        tx,
      );
    } catch (thrown) {
      if (signal.aborted) return log;
      report(thrown);
      const error = (thrown instanceof Error ? thrown.message : String(thrown)).slice(
        0,
        MAX_ERROR_CHARACTERS,
      );
      const givesUp = !failed && (thrown instanceof SagaAbort || log.failures >= retries);
      return this.#commit(
        log,
        givesUp ? { failed: { step: name, error } } : { failures: log.failures + 1, error },
        holding,
      );
    }
  }

  /** The step has had its effect. If its result made it fail, it would never be undone. */
  #doneWith(name: string, result: unknown): RunLog['done'][number] {
    try {
      const { length } = encodeValue(jsonCodec, { result });
      if (length <= MAX_RESULT_BYTES) return { name, result };
      throw new RangeError(`${length} bytes`);
    } catch (cause) {
      this.saga.report(
        new Error(`the result of step "${name}" is left out: it is not JSON of up to 32 KiB`, {
          cause,
        }),
      );
      return { name };
    }
  }

  #nextStep({ done }: RunLog): SagaStep<I, V> | undefined {
    return this.saga.steps.find((step) => done.every(({ name }) => name !== step.name));
  }

  /** Outlasts failures of the cluster. After an unknown outcome, the revision tells what happened. */
  async #commit(
    log: RunLog,
    change: Partial<RunLog>,
    holding: AbortController,
    tx = new StepChanges(this.saga.kv),
  ): Promise<RunLog> {
    const { kv, session, keepMs, report } = this.saga;
    const next = { ...log, revision: log.revision + 1, failures: 0, error: undefined, ...change };
    next.isOver = next.failed ? next.done.length === 0 : this.#nextStep(next) === undefined;
    const value = toBytes(next);
    const own = next.isOver ? [{ value, ttlMs: keepMs }, {}] : [{ value }, undefined];
    const keys = [...this.#keys, ...tx.close()];
    let seen = log;
    const writesOn = ([stored, hold, ...held]: Held) => {
      seen = logIn(stored?.value) ?? log;
      const isHeld = stored && hold && Buffer.compare(hold.value, toBytes(this.#hold)) === 0;
      if (isHeld !== true) holding.abort();
      return isHeld === true && seen.revision === log.revision
        ? [...own, ...tx.writesOn(held)]
        : [];
    };
    for (let retry = 0; ; retry++) {
      try {
        const version = await kv.call({}, (effort) => changeTogether(effort, keys, writesOn));
        return version ? (logIn(value) as RunLog) : seen;
      } catch (error) {
        if (!mayPass(error)) throw error;
        if (holding.signal.aborted) return seen;
        report(error);
        await session.pause(session.backoffMs(retry), holding.signal);
      }
    }
  }
}

/** Whether this is a failure of the cluster, and not of what was asked. */
export function mayPass(error: unknown): boolean {
  return (
    error instanceof KvError &&
    !['INVALID_ARGUMENT', 'FORBIDDEN', 'UNAUTHENTICATED'].includes(error.code)
  );
}
