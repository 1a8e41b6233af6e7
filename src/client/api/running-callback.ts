// Refuses writes from inside a callback that may run again: that of a transaction, of `atomic` or
// of a saga's `tx.update`. Such a write would take effect on every run, and without the commit.

import { AsyncLocalStorage } from 'node:async_hooks';
import { KvError } from '../../core/errors.js';

const current = new AsyncLocalStorage<RunningCallback | undefined>();
/** The number of transaction callbacks that are running in this process. */
let runningCount = 0;
/** The update callback on the stack. It is synchronous, so it needs no async context. */
let runningUpdate: { refusal?: KvError } | undefined;

/** `tx.put` would otherwise remove the expiry that these methods keep. */
const READ_AND_KEEP = 'tx.get, and tx.put with keepTtl: true';
/** What a transaction offers instead of each method. */
const REPLACEMENTS: Readonly<Record<string, string>> = {
  put: 'tx.put',
  putMany: 'tx.put',
  delete: 'tx.delete',
  deletePrefix: 'tx.delete',
  batch: 'tx.put and tx.delete',
  cas: 'tx.get and tx.put',
  atomic: READ_AND_KEEP,
  touch: 'tx.get, and tx.put with ttlMs',
  transaction: 'tx.get and tx.put',
  'transaction.commit': 'tx.get and tx.put',
  'counter.add': READ_AND_KEEP,
  'session.put': 'tx.put',
  'session.delete': 'tx.delete',
  'queue.add': 'tx.add',
  'queue.tryAdd': 'tx.add',
  'stream.append': 'tx.append',
};

/** One run of a transaction's callback, from construction until `end`. */
export class RunningCallback {
  /** Whether the callback has made a request without `tx`. Such a read misses the writes of `tx`. */
  hasBypassedTx = false;
  /** Fails the transaction. Undefined once the run has ended. */
  #fail: ((refusal: KvError) => void) | undefined;

  constructor(fail: (refusal: KvError) => void) {
    this.#fail = fail;
    runningCount++;
  }

  /** Returns the running callback that has started the current code, if any. */
  static findEnclosing(): RunningCallback | undefined {
    const callback = runningCount === 0 ? undefined : current.getStore();
    return callback && callback.#fail ? callback : undefined;
  }

  run<T>(callback: () => T): T {
    return current.run(this, callback);
  }

  fail(refusal: KvError): void {
    this.#fail?.(refusal);
  }

  end(): void {
    if (this.#fail === undefined) return;
    // Timers and sockets that the callback has created keep this object alive, so it must not keep
    // anything else alive.
    this.#fail = undefined;
    // Before Node.js 24, an enabled AsyncLocalStorage slows down every promise in the process. The
    // next `run` enables it again.
    if (--runningCount === 0) current.disable();
  }
}

/** Notes that a call of a Kv is about to make a request. */
export function noteRequest(): void {
  const callback = RunningCallback.findEnclosing();
  if (callback !== undefined) callback.hasBypassedTx = true;
}

/** Runs a synchronous update callback. Throws if it has tried to write, even without awaiting. */
export function runUpdate<A, R>(update: (argument: A) => R, argument: A): R {
  const outer = runningUpdate;
  const running: typeof runningUpdate = {};
  runningUpdate = running;
  try {
    const result = update(argument);
    if (running.refusal !== undefined) throw running.refusal;
    return result;
  } finally {
    runningUpdate = outer;
  }
}

/** Runs `work`, and whatever it starts, as if no callback were running. */
export function runOutside<T>(work: () => T): T {
  const outer = runningUpdate;
  runningUpdate = undefined;
  try {
    return RunningCallback.findEnclosing() ? current.run(undefined, work) : work();
  } finally {
    runningUpdate = outer;
  }
}

/**
 * Returns the error for a call of the writing `method` from inside a callback, or undefined. The
 * callback's own call fails too, so that it cannot commit without a write whose error was dropped.
 */
export function refuseInCallback(method: string): KvError | undefined {
  const callback = RunningCallback.findEnclosing();
  if (runningUpdate === undefined && callback === undefined) return undefined;
  const replacement = REPLACEMENTS[method];
  const [place, inTransaction] = runningUpdate
    ? ["an update's callback", ' in kv.transaction']
    : ["a transaction's callback", ''];
  const remedy = replacement
    ? `Use ${replacement}${inTransaction}`
    : 'Call it before or afterwards';
  const message = `${method}: was called inside ${place}, which may run again; nothing was written. ${remedy}.`;
  const advice =
    'For the keys of another namespace or codec, go through tx.in(thatKv). Start background work, and writes that may be repeated, in kv.outside(() => ...).';
  const refusal = new KvError('INVALID_ARGUMENT', message, { advice });
  if (runningUpdate) runningUpdate.refusal ??= refusal;
  else callback?.fail(refusal);
  return refusal;
}

/** Throws if the writing `method` is called from inside a callback. */
export function checkOutsideCallback(method: string): void {
  const refusal = refuseInCallback(method);
  if (refusal !== undefined) throw refusal;
}
