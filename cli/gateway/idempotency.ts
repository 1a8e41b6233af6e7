// Honors the Idempotency-Key header. The request's writes commit together with a *marker*: a key
// that must be absent, and then holds the result. Of all repeats, through any gateways, only one can
// create the marker, and the others return what they find in it.

import { createHash } from 'node:crypto';
import {
  parseJsonFields,
  toPartialFailure,
  type TransactionBuilder,
} from '../../src/client/internal.js';
import { KvError } from '../../src/core/errors.js';
import type { Version } from '../../src/core/records/version.js';
import type { CommitResult, Entry, Kv, Transaction, TransactionContext } from '../../src/index.js';
import type { Exchange } from './http-call.js';
import { HttpError } from './problem.js';
import type { ProblemDetails } from './schemas.js';

export type FailedCommit = CommitResult<Uint8Array> & { committed: false };

/** The value of a marker. It has either a result, or the failure of a condition. */
interface MarkerRecord {
  /** A hash of the request, to tell a repeat from another request with the same key. */
  readonly request: string;
  readonly result?: unknown;
  readonly failure?: { readonly message: string; readonly fields: Partial<ProblemDetails> };
}

/** Returns undefined if the request has no Idempotency-Key. */
export function findMarker(
  kv: Kv<Uint8Array>,
  parameters: { readonly 'idempotency-key'?: string | undefined },
  exchange: Exchange,
  body?: Uint8Array,
): Marker | undefined {
  const id = parameters['idempotency-key'];
  if (id === undefined) return undefined;
  exchange.hasIdempotencyKey = true;
  const { method, path } = exchange.route;
  const request = createHash('sha256')
    .update(JSON.stringify([method, path, parameters]))
    .update(body ?? '')
    .digest('base64url');
  return new Marker(kv, exchange, id, request);
}

export class Marker {
  readonly #prefix: string;
  readonly #key: string;
  readonly ttlMs: number;

  constructor(
    private readonly kv: Kv<Uint8Array>,
    private readonly exchange: Exchange,
    /** The Idempotency-Key. */
    readonly id: string,
    private readonly request: string,
  ) {
    this.#prefix = `idempotency/${exchange.client.name}/`;
    this.#key = `${this.#prefix}${id}`;
    this.ttlMs = exchange.context.flags.idempotencyTtl;
  }

  /**
   * Commits the transaction unless this is a repeat, and returns the first result with the version
   * of its commit. `getResult` describes the transaction as if it had committed.
   */
  async commit<R>(
    transaction: Transaction<Uint8Array>,
    getResult: () => R,
    toError: (failure: FailedCommit) => HttpError,
  ): Promise<{ result: R; version: Version }> {
    const { ttlMs } = this;
    const encode = () => this.#encode({ result: getResult() });
    (transaction as TransactionBuilder<Uint8Array>).createOnCommit(this.#key, encode, ttlMs);
    const outcome = await this.#explainErrors(transaction.commit());
    if (outcome.committed) return { result: getResult(), version: outcome.version };
    let found = outcome.keyText === this.#key ? outcome.found : undefined;
    if (found === undefined) {
      // The failure is stored too. Otherwise a delayed copy of the request could still succeed.
      const error = toError(outcome);
      const record = this.#encode({ failure: { message: error.message, fields: error.fields } });
      const stored = await this.#explainErrors(
        this.kv.cas(this.#key, { expect: 'absent', ttlMs }, record),
      );
      if (stored.swapped) throw error;
      found = stored.found as Entry<Uint8Array>;
    }
    return { result: this.#replay(found.value) as R, version: found.version };
  }

  /** Runs the callback in a transaction unless this is a repeat, and returns the first result. */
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

  /** Returns when the stored marker expires. All TTLs of one commit count from the same moment. */
  async readExpiry(): Promise<number | undefined> {
    const entry = await this.kv
      .getEntry(this.#key, { consistency: 'LINEARIZABLE' })
      .catch((error: unknown) => {
        throw toPartialFailure(error, '');
      });
    return entry?.expiresAtMs;
  }

  #encode(record: Omit<MarkerRecord, 'request'>): Uint8Array {
    return Buffer.from(JSON.stringify({ request: this.request, ...record }));
  }

  #replay(bytes: Uint8Array): unknown {
    const { request, result, failure } = parseJsonFields<MarkerRecord>(bytes);
    if (request !== this.request)
      throw new HttpError(
        'KEY_REUSED',
        'Idempotency-Key: was used for a request with another route, parameters or body',
      );
    this.exchange.headers['idempotent-replayed'] = 'true';
    if (failure) throw new HttpError('LOST', failure.message, failure.fields);
    return result;
  }

  /** Says so if the marker may be the cause of an error. */
  #explainErrors<T>(request: Promise<T>): Promise<T> {
    return request.catch((cause: unknown) => {
      if (!(cause instanceof KvError) || cause.outcome !== 'none') throw cause;
      const { code, field, message } = cause;
      if (code === 'FORBIDDEN') {
        const role = this.exchange.client.source?.identity.holder.role ?? 'ROLE';
        const grant = `kvctl role grant ${role} --write ${this.#prefix}`;
        const advice = `An Idempotency-Key also needs the prefix ${this.#prefix}. Only if the role lacks it, run: ${grant}`;
        throw new KvError(code, message, { advice, cause });
      }
      if (field !== 'keys' && field !== 'values') throw cause;
      throw new KvError(code, `${message}, including the key that stores the Idempotency-Key`);
    });
  }
}
