// The JSON form of a transaction and its result, which `kvctl transact` and the HTTP gateway share.
//
// Each line is one operation: `check` is a condition on a key, `put` and `del` write a key, `add`
// adds a job to a queue, and `append` adds events to a stream.

import type { AddOptions, AddResult, JobState, NewJob } from '../../src/client/api/types/queues.js';
import type { JobInsert } from '../../src/client/patterns/queues/job-insert.js';
import type { Append } from '../../src/client/patterns/streams/append.js';
import type { TransactionBuilder } from '../../src/client/transactions/builder.js';
import { toLatin1 } from '../../src/core/bytes.js';
import { invalidArgument, KvError } from '../../src/core/errors.js';
import { MAX_TTL_MS } from '../../src/core/limits.js';
import { formatVersion, parseVersion, type Version } from '../../src/core/records/version.js';
import { MAX_TRANSACTION_KEYS } from '../../src/core/transactions/transaction.js';
import type { Appended, Kv, Queue, Stream, Transaction } from '../../src/index.js';
import type { Input } from '../input/input.js';
import type { InputRecord } from '../input/input-record.js';
import { inNamespace } from '../options/connection.js';
import { parseTtlMs, TTL_RULE } from '../options/settings.js';
import { jsonToBytes } from '../output/byte-text.js';
import { formatIsoTime } from '../output/entry-view.js';
import { usageError } from '../output/failure.js';
import { formatItems, parseDurationMs, parseIsoTime } from '../output/format.js';
import type { PlannedWrite } from '../output/preview.js';
import { parseOperation, readOperations } from './batch-line.js';
import { findJsonLoss } from './json-loss.js';

export const OPERATION_NAMES = '"check", "put", "del", "add" or "append"';
export const ISO_TIME_RULE = 'an ISO 8601 time with a time zone, as in 2026-11-22T18:00:00.000Z';

type AddedJob = AddResult<JobState | 'done'>;

/** What a commit did. `jobs` and `appends` are in the order of their lines, if there are any. */
export interface Effects {
  readonly written: number;
  readonly deleted: number;
  readonly jobs?: AddedJob[];
  /** Each stream's length after the append. */
  readonly appends?: { readonly length: number }[];
}

type Fields = Record<string, unknown>;

/** Allows one check and one write for each key. */
const MAX_LINES = 2 * MAX_TRANSACTION_KEYS;

/** Reads JSON lines or one JSON array. Throws if the input is empty, malformed or too long. */
export async function readTransactionLines(
  input: Pick<Input, 'chunks'>,
  encoding?: string,
): Promise<InputRecord[]> {
  const lines: InputRecord[] = [];
  for await (const records of await readOperations(input, encoding)) {
    for (const record of records) {
      if ('problem' in record) throw invalidLineError(record, record.problem);
      const loss = findJsonLoss(record.text);
      if (loss !== undefined) throw invalidLineError(record, loss);
      lines.push(record);
      if (lines.length > MAX_LINES)
        throw invalidLineError(record, `the limit is ${MAX_LINES} operations`);
    }
  }
  if (lines.length === 0) throw usageError('the input has no operations; nothing was written');
  return lines;
}

/** Builds an SDK transaction from lines of JSON operations, and describes its effects. */
export class JsonTransaction {
  readonly transaction: Transaction<Uint8Array>;
  /** Describes each job and append, for a dry run. */
  readonly inserts: string[] = [];
  readonly #writes = new Map<string, PlannedWrite>();
  /** For each job, a function that returns its result once a commit has been attempted. */
  readonly #jobs: (() => AddedJob)[] = [];
  readonly #appends: { readonly stream: string; readonly getResult: () => Appended }[] = [];

  /** Throws if a line is invalid. */
  constructor(
    private readonly kv: Kv<Uint8Array>,
    lines: readonly InputRecord[],
  ) {
    this.transaction = kv.transaction();
    for (const record of lines) {
      try {
        // `Object` turns anything but an object into one without fields, which is then rejected.
        this.#addLine(Object('value' in record && record.value) as Fields);
      } catch (error) {
        throw error instanceof KvError ? invalidLineError(record, error.message) : error;
      }
    }
  }

  /** The puts and deletes. If a key is written several times, the last write wins. */
  get writes(): PlannedWrite[] {
    return [...this.#writes.values()];
  }

  get valueBytes(): number {
    return this.writes.reduce((sum, { value }) => sum + (value?.length ?? 0), 0);
  }

  /** The effects of the latest attempt to commit, assuming that the attempt succeeds. */
  get effects(): Effects {
    const written = this.writes.filter(({ type }) => type === 'put').length;
    const jobs = this.#jobs.map((getResult) => getResult());
    const appends = this.#appends.map(({ getResult }) => ({ length: getResult().length }));
    return {
      written,
      deleted: this.#writes.size - written,
      ...(jobs.length > 0 && { jobs }),
      ...(appends.length > 0 && { appends }),
    };
  }

  /** After a failed commit, returns the stream that did not have the expected length, if any. */
  findWrongLength(): { stream: string; length: number } | undefined {
    const failed = this.#appends.find(({ getResult }) => !getResult().appended);
    return failed && { stream: failed.stream, length: failed.getResult().length };
  }

  #addLine({ op, ...fields }: Fields): void {
    if (op === 'check') this.#addCheck(fields);
    else if (op === 'add') this.#addJob(fields);
    else if (op === 'append') this.#addAppend(fields);
    else if (op === 'put' || op === 'del' || op === 'delete') this.#addWrite({ op, ...fields });
    else throw invalidArgument('op', `must be ${OPERATION_NAMES}`);
  }

  #addWrite(fields: Fields): void {
    const operation = parseOperation(fields);
    if ('problem' in operation) throw new KvError('INVALID_ARGUMENT', operation.problem);
    if (operation.type === 'put')
      this.transaction.put(operation.key, operation.value, { ttlMs: operation.ttlMs });
    else this.transaction.delete(operation.key);
    const write = operation as PlannedWrite;
    this.#writes.set(toLatin1(write.key), write);
  }

  #addCheck({ key, ...conditions }: Fields): void {
    const keyBytes = jsonToBytes(key);
    if (keyBytes === undefined) throw invalidArgument('key', 'must be text or {"base64": ...}');
    const value = jsonToBytes(conditions['value']);
    const expected =
      conditions['absent'] === true
        ? 'absent'
        : value
          ? { value }
          : parseVersion(String(conditions['version']));
    if (expected === undefined || Object.keys(conditions).length > 1)
      throw new KvError(
        'INVALID_ARGUMENT',
        'a check takes exactly one of "value" (text), "version" (from kvctl get --with-version) and "absent":true',
      );
    this.transaction.check(keyBytes, expected);
  }

  #addJob({ queue, namespace, ...fields }: Fields): void {
    const name = requireText('queue', queue);
    const target = this.#inNamespace(namespace).queue(name);
    const { data, ...options } = parseJob(fields);
    this.#jobs.push(addJob(this.transaction, target, data, options));
    this.inserts.push(describeAdd(name, options));
  }

  /** `expected` is the length that the stream must have before the append. */
  #addAppend({ stream, namespace, events, expected, ...rest }: Fields): void {
    rejectFields('append', rest);
    const name = requireText('stream', stream);
    if (!Array.isArray(events)) throw invalidArgument('events', 'must be an array');
    const getResult = appendEvents(
      this.transaction,
      this.#inNamespace(namespace).stream(name),
      events,
      expected as number | undefined,
    );
    this.#appends.push({ stream: name, getResult });
    this.inserts.push(
      `append ${formatItems(events.length, 'event')} to the stream ${JSON.stringify(name)}`,
    );
  }

  #inNamespace(namespace: unknown = ''): Kv<Uint8Array> {
    return inNamespace(this.kv, requireText('namespace', namespace));
  }
}

/**
 * Parses the JSON form of a job. The SDK checks the fields that have the names of its options.
 * `keepId` is how long the job's id stays in use after the job has succeeded.
 */
export function parseJob(fields: Fields): NewJob<unknown> {
  const { data, id, delay, runAt, keepId, replace, cron, timeZone, ...rest } = fields;
  const [unknown] = Object.keys(rest);
  if (unknown !== undefined) throw invalidArgument(unknown, 'is not a field of a job');
  if (data === undefined) throw invalidArgument('data', 'is required');
  const delayMs = parseDurationMs(requireText('delay', delay === undefined ? '0s' : delay));
  if (delayMs === undefined) throw invalidArgument('delay', 'must be a duration, such as "30s"');
  if (delayMs > MAX_TTL_MS)
    throw invalidArgument('delay', `must be at most ${MAX_TTL_MS / 86_400_000}d`);
  const keepIdMs = keepId === undefined ? 0 : parseTtlMs(requireText('keepId', keepId));
  if (keepIdMs === undefined) throw invalidArgument('keepId', `must be ${TTL_RULE}`);
  if (keepIdMs > 0 && id === undefined) throw invalidArgument('keepId', 'requires id');
  if (replace !== undefined && typeof replace !== 'boolean')
    throw invalidArgument('replace', 'must be true or false');
  return {
    data,
    id: optionalText('id', id),
    delayMs: delay === undefined ? undefined : delayMs,
    runAt: runAt === undefined ? undefined : requireTime('runAt', runAt),
    keepIdMs: keepIdMs || undefined,
    replace,
    cron: optionalText('cron', cron),
    timeZone: optionalText('timeZone', timeZone),
  };
}

function describeAdd(queue: string, options: AddOptions): string {
  const { id, runAt, replace, cron, timeZone = 'UTC' } = options;
  const quotedId = JSON.stringify(id);
  const parts = [`add a job to the queue ${JSON.stringify(queue)}`];
  if (runAt !== undefined) parts.push(`due at ${formatIsoTime(Number(runAt))}`);
  if (cron !== undefined) parts.push(`repeating at ${JSON.stringify(cron)} in ${timeZone}`);
  if (replace) parts.push(`replacing any job with the id ${quotedId}`);
  else if (cron !== undefined) parts.push(`replacing any different job with the id ${quotedId}`);
  else if (id !== undefined) parts.push(`unless the id ${quotedId} is in use`);
  return parts.join(', ');
}

/**
 * Adds a job to the transaction. The returned function gives the job's result in the latest attempt
 * to commit.
 */
export function addJob(
  transaction: Transaction<Uint8Array>,
  queue: Queue<unknown>,
  data: unknown,
  options: AddOptions,
): () => AddedJob {
  const insert = getLastInsert(transaction.add(queue, data, options)) as JobInsert<unknown>;
  return () => insert.result;
}

/** Like {@link addJob}, for an append. */
export function appendEvents(
  transaction: Transaction<Uint8Array>,
  stream: Stream<unknown, unknown, Uint8Array>,
  events: readonly unknown[],
  expected: number | undefined,
): () => Appended {
  const insert = getLastInsert(transaction.append(stream, events, { expected })) as Append;
  return () => insert.result;
}

/** Returns the SDK's internal object for the job or append that was added last. */
function getLastInsert(transaction: Transaction<Uint8Array>): unknown {
  return (transaction as TransactionBuilder<Uint8Array>).inserts.at(-1);
}

function requireText(field: string, value: unknown): string {
  if (typeof value === 'string') return value;
  throw invalidArgument(field, value === undefined ? 'is required' : 'must be text');
}

function optionalText(field: string, value: unknown): string | undefined {
  return value === undefined ? undefined : requireText(field, value);
}

function requireTime(field: string, value: unknown): Date {
  const timeMs = typeof value === 'string' ? parseIsoTime(value) : undefined;
  if (timeMs === undefined) throw invalidArgument(field, `must be ${ISO_TIME_RULE}`);
  return new Date(timeMs);
}

function rejectFields(op: string, fields: Fields): void {
  const [name] = Object.keys(fields);
  if (name !== undefined) throw invalidArgument(name, `cannot be combined with "${op}"`);
}

function invalidLineError({ line }: InputRecord, problem: string): Error {
  return usageError(`line ${line}: ${problem}; nothing was written`);
}

export function committedView(
  { version, requestId }: { version: Version; requestId: string },
  effects: Effects,
) {
  return { committed: true, version: formatVersion(version), requestId, ...effects };
}
