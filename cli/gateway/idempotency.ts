// Honors the Idempotency-Key header, so that a repeated request takes effect at most once.
//
// The request's writes commit in one transaction with a *marker*: a key that must be absent before
// the commit, and holds the request's result afterward. Only one copy of the request can create the
// marker, whichever gateways the copies reach. The others return the result in the marker.
//
// Locks and claims of jobs are not taken in transactions. Their markers are stored separately, by
// `settle` and `acquire`.

import { createHash } from 'node:crypto';
import {
  parseJsonFields,
  toPartialFailure,
  type TransactionBuilder,
} from '../../src/client/internal.js';
import { KvError } from '../../src/core/errors.js';
import type { Version } from '../../src/core/records/version.js';
import type { CommitResult, Entry, Kv, Transaction, TransactionContext } from '../../src/index.js';
import type { HttpCall } from './http-call.js';
import { HttpError } from './problem.js';
import type { ProblemDetails } from './schemas.js';

export type FailedCommit = CommitResult<Uint8Array> & { committed: false };

/** The value of a marker. It has either a result, or the failure of a condition. */
interface MarkerRecord {
  /** A hash of the request, to tell a repeat from another request with the same Idempotency-Key. */
  readonly request: string;
  readonly result?: unknown;
  readonly failure?: { readonly message: string; readonly fields: Partial<ProblemDetails> };
}

/** How to get a lock or a job. Its *handle* is the lock's token, or the job's receipt. */
interface LeaseSteps<L> {
  /** Whether `take` may wait for a lease that is not free. */
  readonly mayWait: boolean;
  /** `superseded` must end the wait. It fires when another copy of the request has a lease. */
  take(superseded?: AbortSignal): Promise<L | undefined>;
  handleOf(lease: L): string;
  giveBack(lease: L): Promise<unknown>;
  /** Renews the lease. Throws if it has ended. */
  resume(handle: string): Promise<L>;
}

/**
 * Returns the request's marker, which may not be stored yet, or undefined if the request has no
 * Idempotency-Key.
 */
export function markerOf(
  kv: Kv<Uint8Array>,
  parameters: { readonly 'idempotency-key'?: string | undefined },
  call: HttpCall,
  body?: Uint8Array,
): Marker | undefined {
  const id = parameters['idempotency-key'];
  if (id === undefined) return undefined;
  const { method, path } = call.route;
  const request = createHash('sha256')
    .update(JSON.stringify([method, path, parameters]))
    .update(body ?? '')
    .digest('base64url');
  return new Marker(kv, call, id, request);
}

export class Marker {
  readonly #prefix: string;
  readonly #key: string;
  readonly ttlMs: number;
  /** Whether the request has got the result that another copy stored. */
  isReplayed = false;

  constructor(
    private readonly kv: Kv<Uint8Array>,
    private readonly call: HttpCall,
    /** The Idempotency-Key. */
    readonly id: string,
    /** The hash of the request. */
    private readonly request: string,
  ) {
    this.#prefix = `idempotency/${call.client.name}/`;
    this.#key = `${this.#prefix}${id}`;
    this.ttlMs = call.context.flags.idempotencyTtl;
  }

  /**
   * Commits the transaction together with the marker. If the marker exists, returns the stored
   * result instead. `version` is that of the commit that created the marker.
   *
   * `getResult` describes the transaction as if it had committed. `toError` builds the error for a
   * failed condition, which is stored and thrown.
   */
  async commit<R>(
    transaction: Transaction<Uint8Array>,
    getResult: () => R,
    toError: (failure: FailedCommit) => HttpError,
  ): Promise<{ result: R; version: Version }> {
    const { ttlMs } = this;
    const encode = () => this.#encode({ result: getResult() });
    // Adds the marker as a key that must be absent. `encode` runs whenever the commit is sent.
    (transaction as TransactionBuilder<Uint8Array>).createOnCommit(this.#key, encode, ttlMs);
    const outcome = await this.#explainErrors(transaction.commit());
    if (outcome.committed) return { result: getResult(), version: outcome.version };
    // `keyText` is the key whose condition failed. If that is the marker, this request is a repeat.
    let found = outcome.keyText === this.#key ? outcome.found : undefined;
    if (found === undefined) {
      // The failure is stored too. Otherwise a delayed copy of the request could still succeed.
      const error = toError(outcome);
      // Another copy of the request may have stored its marker in the meantime.
      found = await this.#create({ failure: { message: error.message, fields: error.fields } });
      if (found === undefined) throw error;
    }
    return { result: this.#replay(found.value) as R, version: found.version };
  }

  /**
   * Runs the callback in a transaction that also stores the marker. If the marker exists, returns
   * the stored result instead.
   */
  async transact<R>(callback: (tx: TransactionContext<Uint8Array>) => Promise<R>): Promise<R> {
    const { found, result } = await this.#explainErrors(
      this.kv.transaction(async (tx) => {
        const stored = await tx.get(this.#key);
        if (stored !== undefined) return { found: stored };
        const first = await callback(tx);
        tx.put(this.#key, this.#encode({ result: first }), { ttlMs: this.ttlMs });
        return { result: first };
      }),
    );
    return (found === undefined ? result : this.#replay(found)) as R;
  }

  /**
   * Stores `result` and returns it. If the marker exists, returns the stored result instead. This is
   * for a write that follows, and that every copy of the request can safely make.
   */
  async settle<R>(result: R): Promise<R> {
    const found = await this.#create({ result });
    return found === undefined ? result : (this.#replay(found.value) as R);
  }

  /**
   * Takes a lease, and stores its handle. A repeat resumes that lease instead of taking another.
   *
   * No client learns of a lease before its handle is stored. So a copy of the request that comes
   * second gives its lease back unused, and the lease of a gateway that crashes just expires.
   * Nothing is stored if no lease was taken, so that a repeat tries again.
   */
  async acquire<L>(steps: LeaseSteps<L>): Promise<L | undefined> {
    const resume = ({ value }: Entry<Uint8Array>) => steps.resume(this.#replay(value) as string);
    let found = await this.#explainErrors(this.#read());
    if (found !== undefined) return resume(found);
    const [attempt] = await Promise.allSettled([
      steps.mayWait ? this.#takeUntilStored(steps) : steps.take(),
    ]);
    const lease = attempt.status === 'fulfilled' ? attempt.value : undefined;
    if (lease === undefined) {
      // Another copy may have taken the lease in the meantime.
      found = await this.#read();
      if (found !== undefined) return resume(found);
      if (attempt.status === 'rejected') throw attempt.reason;
      return undefined;
    }
    try {
      found = await this.#create({ result: steps.handleOf(lease) });
    } catch (error) {
      // After an unknown outcome, a repeat may find the marker, and needs the lease.
      if (error instanceof KvError && error.outcome === 'none') await steps.giveBack(lease);
      throw error;
    }
    if (found === undefined) return lease;
    await steps.giveBack(lease);
    return resume(found);
  }

  /**
   * Returns the expiry time of the stored marker. All TTLs of one commit count from the same time,
   * so the expiry of the commit's other keys follows from it.
   */
  async readExpiry(): Promise<number | undefined> {
    const entry = await this.#read().catch((error: unknown) => {
      // The commit has taken effect, so this error must have the outcome `unknown`.
      throw toPartialFailure(error, '');
    });
    return entry?.expiresAtMs;
  }

  /**
   * Waits for a lease until the marker appears. A copy that kept waiting would outlast the lease
   * that the marker names, and take that over.
   */
  async #takeUntilStored<L>(steps: LeaseSteps<L>): Promise<L | undefined> {
    const ended = new AbortController();
    const { signal } = ended;
    let failure: { error: unknown } | undefined;
    const watch = async (): Promise<void> => {
      for await (const { type } of this.kv.watch({ key: this.#key, keysOnly: true, signal }))
        if (type === 'put') return;
    };
    void watch()
      .catch((error: unknown) => (failure = { error }))
      .finally(() => ended.abort());
    const [attempt] = await Promise.allSettled([steps.take(signal)]);
    ended.abort();
    if (attempt.status === 'fulfilled' && attempt.value !== undefined) return attempt.value;
    // If the watch has failed, that is why the wait ended.
    if (failure) throw failure.error;
    if (attempt.status === 'rejected') throw attempt.reason;
    return undefined;
  }

  #read(): Promise<Entry<Uint8Array> | undefined> {
    return this.kv.getEntry(this.#key, { consistency: 'LINEARIZABLE' });
  }

  /** Stores the marker on its own. If it exists, returns its entry instead. */
  async #create(record: Omit<MarkerRecord, 'request'>): Promise<Entry<Uint8Array> | undefined> {
    const options = { expect: 'absent', ttlMs: this.ttlMs } as const;
    const stored = await this.#explainErrors(this.kv.cas(this.#key, options, this.#encode(record)));
    return stored.swapped ? undefined : stored.found;
  }

  #encode(record: Omit<MarkerRecord, 'request'>): Uint8Array {
    return Buffer.from(JSON.stringify({ request: this.request, ...record }));
  }

  /** Returns the result in a stored marker, or throws its failure. */
  #replay(bytes: Uint8Array): unknown {
    const { request, result, failure } = parseJsonFields<MarkerRecord>(bytes);
    if (request !== this.request)
      throw new HttpError(
        'KEY_REUSED',
        'Idempotency-Key: was used for a request with another route, parameters or body',
      );
    this.isReplayed = true;
    this.call.headers['idempotent-replayed'] = 'true';
    if (failure) throw new HttpError('LOST', failure.message, failure.fields);
    return result;
  }

  /**
   * The client does not know that the marker is a key. So if the marker may have caused an error,
   * by needing a right or exceeding a limit, the error is extended to explain that.
   */
  #explainErrors<T>(request: Promise<T>): Promise<T> {
    return request.catch((cause: unknown) => {
      if (!(cause instanceof KvError) || cause.outcome !== 'none') throw cause;
      const { code, field, message } = cause;
      if (code === 'FORBIDDEN') {
        const role = this.call.client.source?.identity.holder.role ?? 'ROLE';
        const grant = `kvctl role grant ${role} --write ${this.#prefix}`;
        const advice = `An Idempotency-Key also needs the prefix ${this.#prefix}. Only if the role lacks it, run: ${grant}`;
        throw new KvError(code, message, { advice, cause });
      }
      // These two fields name a transaction's limits on its keys and on the size of its values.
      if (field !== 'keys' && field !== 'values') throw cause;
      throw new KvError(code, `${message}, including the key that stores the Idempotency-Key`);
    });
  }
}
