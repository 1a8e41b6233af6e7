// The schemas of the gateway's parameters and JSON bodies. They validate requests, type the
// handlers, and generate the OpenAPI description.
//
// A parameter reaches its schema as a Latin-1 string with one character per byte, because keys need
// not be valid UTF-8.

import * as v from 'valibot';
import { decodeText, JOB_STATES } from '../../src/client/internal.js';
import { MAX_TTL_MS } from '../../src/core/limits.js';
import { CONSISTENCY_LEVELS, type Consistency } from '../../src/core/quorums/consistency.js';
import { parseVersion } from '../../src/core/records/version.js';
import { parseDurationMs, parseIsoTime } from '../output/format.js';
import { ISO_TIME_RULE, OPERATION_NAMES } from '../operations/transaction-json.js';

/**
 * Creates the schema of a parameter. `parse` returns undefined for invalid text, and `rule` then
 * completes the message "must be ...". `jsonSchema` is the parameter's type for generated clients.
 */
export function parameter<T>(
  rule: string,
  parse: (text: string) => T | undefined,
  jsonSchema: object = { type: 'string' },
): v.GenericSchema<string, T> {
  return v.pipe(
    v.string(),
    v.metadata({ ...jsonSchema, description: `Must be ${rule}.` }),
    v.rawTransform(({ dataset, addIssue, NEVER }) => {
      const value = parse(dataset.value);
      if (value === undefined) addIssue({ message: `must be ${rule}` });
      return value ?? NEVER;
    }),
  );
}

export function integer(minimum: number, maximum: number): v.GenericSchema<string, number> {
  return parameter(
    `an integer from ${minimum} to ${maximum}`,
    (input) => (/^-?\d+$/.test(input) ? keepInRange(Number(input), minimum, maximum) : undefined),
    { type: 'integer', format: 'int64', minimum, maximum },
  );
}

/** A duration such as `30s`, converted to milliseconds. */
export function duration(minMs: number, maxMs: number): v.GenericSchema<string, number> {
  const dayMs = 86_400_000;
  const max = maxMs < dayMs ? `${maxMs / 1_000}s` : `${maxMs / dayMs}d`;
  return parameter(`a duration with a unit, such as 30s, from ${minMs}ms to ${max}`, (input) =>
    keepInRange(input === '0' ? 0 : (parseDurationMs(input) ?? NaN), minMs, maxMs),
  );
}

function keepInRange(value: number, min: number, max: number): number | undefined {
  return value >= min && value <= max ? value : undefined;
}

function consistency(levels: readonly Consistency[]): v.GenericSchema<string, Consistency> {
  const parse = (input: string) => levels.find((level) => level === input.toUpperCase());
  return parameter(`one of ${levels.join(', ')}`, parse, { type: 'string', enum: levels });
}

export const BYTES = parameter('any text or bytes', (input) => Buffer.from(input, 'latin1'));
export const TEXT = parameter('UTF-8 text', (input) => decodeText(Buffer.from(input, 'latin1')));
export const FLAG = parameter(
  'true or false',
  (input) => [true, false].find((flag) => String(flag) === input.toLowerCase()),
  { type: 'boolean' },
);
/** The value may be quoted, as the IETF's draft asks, or bare, as most clients send it. */
export const IDEMPOTENCY_KEY = v.optional(
  parameter('1 to 255 printable ASCII characters, such as a UUID', (input) => {
    const key = input.replace(/^"(.*)"$/, '$1');
    return /^[ -~]{1,255}$/.test(key) ? key : undefined;
  }),
);
/** The name of a lock, queue or stream, and the namespace in which SDK clients use it. */
export const NAME_PARAMETERS = { name: TEXT, namespace: v.optional(TEXT) };
/** The number of items in a page. Like any parameter, the default is given as text. */
export const PAGE_LIMIT = v.optional(integer(1, 1_000), '100');
/** The position of an event in a stream. */
export const POSITION = integer(0, Number.MAX_SAFE_INTEGER);
export const TTL = duration(1, MAX_TTL_MS);
export const DELAY = duration(0, MAX_TTL_MS);
export const TIME = parameter(
  `${ISO_TIME_RULE} (write + as %2B)`,
  (input) => {
    const timeMs = parseIsoTime(input);
    return timeMs === undefined ? undefined : new Date(timeMs);
  },
  { type: 'string', format: 'date-time' },
);
export const CONSISTENCY = consistency(CONSISTENCY_LEVELS);
export const SCAN_CONSISTENCY = consistency(
  CONSISTENCY_LEVELS.filter((level) => level !== 'LINEARIZABLE'),
);
/** Also accepts a bare version, and the weak form that compressing proxies turn an ETag into. */
export const ETAG = parameter('one ETag or version', (input) =>
  parseVersion(input.replace(/^(?:W\/)?"(.*)"$/, '$1')),
);

/** Text if the bytes are valid UTF-8, as in kvctl's JSON output. */
const JSON_BYTES = v.union(
  [v.string(), v.strictObject({ base64: v.string() })],
  'must be text or {"base64": ...}',
);
const OPTIONAL_STRING = v.optional(v.string());
export const JSON_INTEGER = v.pipe(
  v.number('must be an integer'),
  v.integer('must be an integer'),
  v.metadata({ format: 'int64' }),
);
const ENTRY_FIELDS = {
  key: JSON_BYTES,
  version: v.string(),
  writtenAt: v.string(),
  expiresAt: OPTIONAL_STRING,
};
export const ENTRY = v.object({ ...ENTRY_FIELDS, value: v.optional(JSON_BYTES) });
/** The result of a write. `shadowedBy` is a newer version, because of which it has no effect. */
export const WRITTEN = v.object({
  ...ENTRY_FIELDS,
  shadowedBy: OPTIONAL_STRING,
  requestId: OPTIONAL_STRING,
});
export const LOCK = v.object({ token: v.string(), validForMs: JSON_INTEGER });

export const ADDED_JOB = v.object({
  id: v.string(),
  added: v.boolean(),
  state: v.picklist([...JOB_STATES, 'done']),
});
export const JOB = v.object({
  id: v.string(),
  data: v.unknown(),
  attempt: JSON_INTEGER,
  receipt: v.string(),
});
/** A stored job or dead letter. `data` is missing if the job is unreadable. */
export const JOB_INFO = v.object({
  id: v.string(),
  state: v.picklist(JOB_STATES),
  data: v.optional(v.unknown()),
  attempts: JSON_INTEGER,
  worker: OPTIONAL_STRING,
  error: OPTIONAL_STRING,
  cron: OPTIONAL_STRING,
  timeZone: OPTIONAL_STRING,
  runAt: OPTIONAL_STRING,
  startedAt: OPTIONAL_STRING,
  failedAt: OPTIONAL_STRING,
});
export const APPENDED = v.object({ length: JSON_INTEGER });

const DURATION_FIELD = v.optional(v.string('must be a duration with a unit, such as "30s"'));
const TEXT_FIELD = v.optional(v.string('must be text'));
const JOB_OPTION_FIELDS = {
  id: TEXT_FIELD,
  delay: DURATION_FIELD,
  runAt: v.optional(v.string(`must be ${ISO_TIME_RULE}`)),
  keepId: DURATION_FIELD,
  replace: v.optional(v.boolean('must be true or false')),
  cron: TEXT_FIELD,
  timeZone: TEXT_FIELD,
};
export const NEW_JOB = v.strictObject(
  { data: v.unknown(), ...JOB_OPTION_FIELDS },
  'must be an object',
);
/** The fields of a transaction's operation. `JsonTransaction` checks which belong together. */
export const OPERATION = v.strictObject(
  {
    op: v.picklist(
      ['check', 'put', 'del', 'delete', 'add', 'append'],
      `must be ${OPERATION_NAMES}`,
    ),
    key: v.optional(JSON_BYTES),
    value: v.optional(JSON_BYTES),
    ttl: DURATION_FIELD,
    version: v.optional(v.string('must be a version')),
    absent: v.optional(v.boolean('must be true')),
    namespace: TEXT_FIELD,
    queue: TEXT_FIELD,
    data: v.optional(v.unknown()),
    ...JOB_OPTION_FIELDS,
    stream: TEXT_FIELD,
    events: v.optional(v.array(v.unknown(), 'must be an array')),
    expected: v.optional(JSON_INTEGER),
  },
  'must be an object',
);

/** The data of a watch's event, unless it reports an error. `at` is the time of `resolved`. */
const WATCH_EVENT = v.object({
  type: v.picklist(['put', 'delete', 'reset', 'resolved']),
  ...v.partial(ENTRY).entries,
  at: OPTIONAL_STRING,
});

export const PROBLEM = v.object({
  title: v.string(),
  status: JSON_INTEGER,
  code: v.string(),
  detail: v.string(),
  /** `none` if the request had no effect, or `unknown` if it may have had one. */
  outcome: v.picklist(['none', 'unknown']),
  retryable: v.boolean(),
  advice: v.string(),
  requestId: OPTIONAL_STRING,
  /** The key whose condition failed, and its current version if it exists. */
  key: v.optional(JSON_BYTES),
  version: OPTIONAL_STRING,
  /** The stream that does not have the expected length, and its length. */
  stream: OPTIONAL_STRING,
  length: v.optional(JSON_INTEGER),
  /** The oldest position of a trimmed stream. */
  oldest: v.optional(JSON_INTEGER),
});
export type ProblemDetails = v.InferOutput<typeof PROBLEM>;

/** The schemas that have a name in the OpenAPI description. */
export const NAMED_SCHEMAS = {
  Bytes: JSON_BYTES,
  Entry: ENTRY,
  Written: WRITTEN,
  Lock: LOCK,
  Job: JOB,
  JobInfo: JOB_INFO,
  NewJob: NEW_JOB,
  Operation: OPERATION,
  Problem: PROBLEM,
  WatchEvent: WATCH_EVENT,
};
