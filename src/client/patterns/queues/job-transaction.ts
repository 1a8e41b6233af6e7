// The keys of one queue inside a transaction's callback, for changes in which a job and its index
// entry move together.

import { invalidArgument } from '../../../core/errors.js';
import { bytesCodec, encodeText, jsonCodec } from '../../api/codecs/codec.js';
import type { TransactionContext } from '../../api/types/transactions.js';
import {
  decodeJob,
  encodeJob,
  formatJobKey,
  type JobRecord,
  type QueueKeys,
  type UnreadableJob,
} from './job-record.js';

export class JobTransaction<T> {
  // Values are passed as bytes. Otherwise a put would be merged into the value that was read.
  readonly jobs: TransactionContext<Uint8Array>;
  readonly dead: TransactionContext<Uint8Array>;
  readonly ids: TransactionContext<string>;
  readonly unreadable: TransactionContext<Uint8Array>;

  constructor(
    private readonly keys: QueueKeys<T>,
    tx: TransactionContext<unknown>,
  ) {
    this.jobs = tx.in(keys.jobs.withCodec(bytesCodec));
    this.dead = tx.in(keys.dead.withCodec(bytesCodec));
    this.ids = tx.in(keys.ids);
    this.unreadable = tx.in(keys.unreadable);
  }

  /**
   * Runs `change` in a transaction of its own. It runs again after a conflict. `through` has the
   * request options.
   */
  static run<T, R>(
    keys: QueueKeys<T>,
    change: (tx: JobTransaction<T>) => Promise<R>,
    through = keys.ids,
  ): Promise<R> {
    return through.transaction((tx) => change(new JobTransaction(keys, tx)));
  }

  /** The cluster's wall time, which is later than every write that the transaction has read. */
  nowMs(): number {
    return this.keys.connection.stamp().wallMs;
  }

  /** Returns the key under which the job or dead letter with this id is stored, if there is one. */
  async findKey(id: string): Promise<string> {
    // A generated id may be longer than a caller's, so the length is not checked.
    if (encodeText('id', id).length === 0) throw invalidArgument('id', 'must not be empty');
    return (await this.ids.get(id)) || id;
  }

  async getJob(key: string | Uint8Array): Promise<JobRecord<T> | UnreadableJob | undefined> {
    const bytes = await this.jobs.get(key);
    return bytes && decodeJob<T>(bytes);
  }

  /** Stores a job under a new key for its due time, and makes `id` name that key. */
  putJob(id: string, job: JobRecord<T>): void {
    const key = formatJobKey(job.dueAtMs, this.keys.connection.stamp(), id);
    this.jobs.put(key, encodeJob(job));
    this.ids.put(id, key);
  }

  putDeadLetter(key: Uint8Array, letter: object): void {
    this.dead.put(key, jsonCodec.encode(letter));
  }
}
