// Validates the data and options of a new job.

import { invalidArgument } from '../../../core/errors.js';
import { MAX_TTL_MS } from '../../../core/limits.js';
import { tagOf } from '../../../core/realms.js';
import { MAX_TRANSACTION_BYTES } from '../../../core/transactions/transaction.js';
import { checkFlag, checkInteger } from '../../api/checks.js';
import { encodeText, jsonCodec, typeOf } from '../../api/codecs/codec.js';
import { encodeOutput, type StandardSchema } from '../../api/codecs/json.js';
import { encodeJson } from '../../api/entry.js';
import type { AddOptions } from '../../api/types/queues.js';
import { checkOptions, listOptions } from '../../api/unknown-options.js';
import type { Connection } from '../../connection/connection.js';
import { BOOKKEEPING_BYTES, type Repeat } from './job-record.js';
import { checkRepeat } from './repeating-jobs.js';

export const ADD_OPTIONS = listOptions<AddOptions>()([
  'delayMs',
  'runAt',
  'id',
  'keepIdMs',
  'replace',
  'cron',
  'timeZone',
]);
const MAX_ID_BYTES = 256;
const TICK_SUFFIX_BYTES = '@2030-01-01T00:00:00.000Z'.length;
/** As Unix milliseconds, this is in 1973. A lower number is most likely seconds or a delay. */
const MIN_RUN_AT_MS = 100_000_000_000;

export interface CheckedJob<T> {
  /** A copy, because the caller may modify its object before the job is sent. */
  readonly data: T;
  /** An upper bound for the size of the stored job. */
  readonly bytes: number;
  readonly id: string | undefined;
  readonly delayMs: number;
  /** 0 if the job has no `runAt`. */
  readonly runAtMs: number;
  readonly keepIdMs: number | undefined;
  readonly replace: boolean;
  readonly repeat: Repeat | undefined;
}

export function checkJob<T>(
  connection: Connection,
  data: T,
  options: AddOptions,
  schema: StandardSchema<T> | undefined,
): CheckedJob<T> {
  checkOptions('queue.add', ADD_OPTIONS, options);
  const { id, runAt, cron, timeZone = 'UTC' } = options;
  if (id !== undefined && typeof id !== 'string')
    throw invalidArgument('id', 'must be a string. The data comes first: a job has no name.');
  if (id !== undefined) checkName('id', id, MAX_ID_BYTES - (cron ? TICK_SUFFIX_BYTES : 0));
  const delayMs = checkInteger('delayMs', options.delayMs ?? 0, 0, MAX_TTL_MS);
  const runAtMs = runAt === undefined ? 0 : checkRunAt(runAt, connection.wallMs());
  // 0 means the same as no `keepIdMs`.
  const keepIdMs = checkInteger('keepIdMs', options.keepIdMs ?? 0, 0, MAX_TTL_MS) || undefined;
  const replace = checkFlag('replace', options.replace ?? false);
  const repeat = cron === undefined ? undefined : checkRepeat(cron, timeZone, connection.wallMs());
  checkCombination(options);
  const json = schema ? encodeOutput(schema, 'data', encodeJson(data)) : encodeJson(data);
  // The transaction of a tick stores the data twice.
  const maxBytes = Math.min(
    connection.limits.maxValueBytes,
    repeat ? MAX_TRANSACTION_BYTES / 2 : Infinity,
  );
  const limit = maxBytes - BOOKKEEPING_BYTES;
  if (json.length > limit)
    throw invalidArgument('data', `has ${json.length} bytes, the limit is ${limit}`);
  const [copy, bytes] = [jsonCodec.decode(json) as T, json.length + BOOKKEEPING_BYTES];
  return { data: copy, bytes, id, delayMs, runAtMs, keepIdMs, replace, repeat };
}

/** Checks that `name` is text of 1 to `maxBytes` bytes. */
export function checkName(field: string, name: string, maxBytes: number): string {
  const bytes = encodeText(field, name).length;
  if (bytes >= 1 && bytes <= maxBytes) return name;
  throw invalidArgument(field, `has ${bytes} bytes, must have 1 to ${maxBytes}`);
}

/** Refuses options that would have no effect. */
function checkCombination(options: AddOptions): void {
  const { id, delayMs, runAt, keepIdMs, replace, cron, timeZone } = options;
  if (id === undefined && (keepIdMs || replace || cron))
    throw invalidArgument(keepIdMs ? 'keepIdMs' : replace ? 'replace' : 'cron', 'requires id');
  if (delayMs && runAt) throw invalidArgument('runAt', 'cannot be combined with a delay');
  if (timeZone !== undefined && !cron) throw invalidArgument('timeZone', 'requires cron');
  if (cron && (delayMs || runAt || keepIdMs))
    throw invalidArgument(
      'cron',
      'cannot be combined with a delay, runAt or a time to keep the id',
    );
}

function checkRunAt(runAt: Date | number, nowMs: number): number {
  const isDate = tagOf(runAt) === 'Date';
  const atMs = isDate ? Number(runAt) : (runAt as number);
  if (!Number.isInteger(atMs) || (!isDate && atMs < MIN_RUN_AT_MS)) {
    const given = isDate || typeof runAt === 'number' ? String(runAt) : typeOf(runAt);
    throw invalidArgument('runAt', `must be a Date or a time in Unix milliseconds, got ${given}`);
  }
  if (atMs > nowMs + MAX_TTL_MS) throw invalidArgument('runAt', 'must be at most 3,650 days ahead');
  return atMs;
}
