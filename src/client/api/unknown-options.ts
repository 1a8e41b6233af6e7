// Refuses arguments that a method would ignore. Plain JavaScript accepts `put(key, value, { ttl })`,
// and the value would never expire. So every public method checks its options against its own list,
// and throws INVALID_ARGUMENT with a suggestion for any other name.

import { invalidArgument } from '../../core/errors.js';
import { tagOf } from '../../core/realms.js';
import { isObject } from './checks.js';
import { typeOf } from './codecs/codec.js';
import type { KvDefaults } from './types/options.js';

type OptionNames = ReadonlySet<string>;

/** A type-level check that fails, naming what is `missing`, unless `Listed` covers all of `All`. */
type Complete<All, Listed> = [Exclude<All, Listed>] extends [never]
  ? unknown
  : { readonly missing: Exclude<All, Listed> };

/**
 * Builds a set of option names. `listOptions<Options>()([...])` compiles only if the array lists
 * exactly the fields of `Options`. `untyped` adds names that are not in the type, but that the
 * method reads or rejects itself.
 */
export function listOptions<Options>() {
  type All = keyof NonNullable<Options> & string;
  return <Listed extends All>(
    names: readonly Listed[] & Complete<All, Listed>,
    ...untyped: string[]
  ): OptionNames => new Set([...names, ...untyped]);
}

// Groups of names that many methods share.
export const DEADLINE = ['timeoutMs', 'signal'] as const;
export const REQUEST = ['consistency', 'zone', ...DEADLINE] as const;
export const LIFETIME = ['ttlMs', 'expiresAtMs'] as const;
export const RANGE = ['prefix', 'gte', 'lt'] as const;
export const DEFAULTS = ['consistency', 'profile', 'zone', 'timeoutMs'] as const;

/**
 * Maps option names from other libraries (Redis, ioredis, Deno KV, etcd3, Level, BullMQ, EventStore
 * and others) to the Quorate options that may be meant. Both sides are space-separated lists. The
 * first of our names that the method supports is suggested.
 */
const FOREIGN_NAMES: readonly (readonly [ours: string, theirs: string])[] = [
  ['ttlMs leaseMs keepMs', 'ttl ex px expire expires expiry expiration expirein expiresin maxage'],
  ['ttlMs leaseMs', 'lease duration expirationttl lockduration visibilitytimeout seconds'],
  ['expiresAtMs ttlMs', 'exat pxat expireat expiresat expiresatms'],
  ['timeoutMs waitMs', 'timeout timeoutms deadline commandtimeout acquiretimeout'],
  ['gte from', 'start min begin'],
  ['from', 'fromrevision fromposition startrevision revision offset position'],
  ['after from', 'gt cursor startafter token since'],
  ['lt', 'end lte max to before rangeend'],
  ['prefix', 'match pattern keyprefix namespace'],
  ['limit', 'count take maxcount'],
  ['pageSize', 'batchsize highwatermark'],
  ['reverse', 'rev desc descending backwards direction order sort'],
  ['keysOnly', 'keys values'],
  ['consistency', 'level consistencylevel serializable sync'],
  ['expected expect', 'expectedversion expectedrevision streamstate version versionstamp if'],
  ['id', 'jobid eventid idempotencykey jobkey deduplication debounce'],
  ['replace', 'jobkeymode override'],
  ['cron', 'repeat every pattern schedule'],
  ['timeZone', 'tz'],
  ['runAt', 'runatms timestamp at date'],
  ['state', 'status type types'],
  ['retries', 'attempts maxattempts maxretries retry'],
  ['backoffMs', 'backoffschedule retrydelay backoffstrategy settings'],
  ['leaseMs', 'stalledinterval lockrenewtime'],
  ['retries', 'maxstalledcount'],
  ['undo', 'compensate compensation rollback revert cancel'],
  ['run', 'do action execute invoke handler'],
  ['endpoints', 'host hosts port url urls address nodes servers'],
  ['identity', 'tls credentials auth username password'],
  ['codec', 'valueencoding encoding serializer'],
  ['signal', 'abortsignal'],
  ['onChange', 'onupdate listener callback'],
  ['nodes', 'replicas size'],
];

/** Advice for names from other libraries that have no equivalent among the method's options. */
const FOREIGN_NAME_ADVICE: readonly (readonly [advice: string, theirs: string])[] = [
  ['For a conditional write use cas.', 'nx xx expect expected expectedversion versionstamp if'],
  ['Only put, delete and cas can be retried with a version. Use kv.outcome instead.', 'version'],
  ['To keep an expiry, use kv.atomic.', 'keepttl'],
  ['Retries are options of queue.work: retries and backoffMs.', 'attempts maxattempts backoff'],
  ['Jobs have no priorities. Give urgent jobs a queue of their own.', 'priority lifo'],
  ['A job is deleted when it succeeds. To keep its ID, use keepIdMs.', 'removeoncomplete'],
  ['A dead letter stays until you call queue.retry or queue.remove.', 'removeonfail'],
  ['To slow down, lower concurrency, or throw a DelayedError from the handler.', 'limiter'],
  ['To run jobs in sequence, add the next one in the handler, or use kv.saga.', 'parent children'],
  ['Put the options beside data, as in { data, id, delayMs }.', 'opts'],
  ['Use kv.namespace(prefix).', 'prefix keyprefix namespace db'],
  ['Use kv.withCodec(codec).', 'codec valueencoding encoding'],
];

const PROFILE_OPTIONS = listOptions<KvDefaults['profile']>()(['read', 'write']);
const NO_NAMES: OptionNames = new Set();

/** Throws unless `options` is undefined, or an object with only known names. */
export function checkOptions(method: string, knownNames: OptionNames, options: unknown): void {
  if (options === undefined) return;
  if (!isObject(options)) {
    const problem = `must be an object, got ${typeOf(options)}`;
    throw invalidArgument('options', `${problem}. ${formatUsage(method, knownNames)}`);
  }
  checkNames(method, knownNames, options);
}

/** Throws if `value` holds anything that `method` would ignore. Null and undefined hold nothing. */
export function checkNames(method: string, knownNames: OptionNames, value: unknown): void {
  if (!isRecord(value)) {
    if (value === undefined || value === null) return;
    // An object with a `signal`, such as an AbortController or a Request, works like `{ signal }`.
    if (knownNames.has('signal') && 'signal' in Object(value)) return;
    const problem = `unexpected argument (${typeOf(value)})`;
    throw invalidArgument(method, `${problem}. ${formatUsage(method, knownNames)}`);
  }
  for (const name in value) {
    if (knownNames.has(name) || value[name] === undefined) continue;
    const advice = suggestOption(name, knownNames) ?? formatUsage(method, knownNames);
    throw invalidArgument(method, `unknown option ${JSON.stringify(name)}. ${advice}`);
  }
}

/** `checkOptions` for options that include {@link KvDefaults}, and so may have a `profile`. */
export function checkDefaults(method: string, knownNames: OptionNames, defaults: KvDefaults): void {
  checkOptions(method, knownNames, defaults);
  const { profile } = defaults;
  if (isObject(profile)) checkNames(`the profile of ${method}`, PROFILE_OPTIONS, profile);
}

/** Throws for a surplus argument of a method that takes no options. */
export function checkNoExtra(method: string, extra: unknown): void {
  checkNames(method, NO_NAMES, extra);
}

/** Throws for a surplus argument of a method that takes its options earlier. */
export function checkNothingAfter(method: string, extra: unknown): void {
  if (extra === undefined || extra === null) return;
  const advice =
    typeof extra === 'function'
      ? 'It takes no callback: await its result.'
      : 'Pass all options in its one options object.';
  throw invalidArgument(method, `has an argument too many (${typeOf(extra)}). ${advice}`);
}

/** {@link checkNothingAfter} for a method that reports its errors through a promise. */
export function rejectIfExtra(method: string, extra: unknown): Promise<never> | undefined {
  if (extra === undefined || extra === null) return undefined;
  return new Promise(() => checkNothingAfter(method, extra));
}

/**
 * {@link checkNames} for a method that may be passed as a listener, as in
 * `process.on('SIGTERM', worker.stop)`. Its argument is then a signal's name, an event or a test's
 * context, which holds no options.
 */
export function checkListenerOptions(
  method: string,
  options: unknown,
  knownNames: OptionNames = NO_NAMES,
): void {
  const isListener =
    (typeof options === 'string' && options.startsWith('SIG')) ||
    typeof options === 'function' ||
    options instanceof Event;
  if (!isListener) checkNames(method, knownNames, options);
}

/** Throws unless the `strict` option is true or missing. */
export function checkStrict(strict: unknown): void {
  if (strict === undefined || strict === true) return;
  throw invalidArgument('strict', 'cannot be turned off. Remove the option.');
}

/**
 * Whether `value` is an ordinary object, as opposed to an array, Date, AbortSignal, promise, etc.
 */
function isRecord(value: unknown): value is Record<string, unknown> {
  if (!isObject(value)) return false;
  return value.constructor === Object || tagOf(value) === 'Object';
}

function formatUsage(method: string, knownNames: OptionNames): string {
  if (method === 'queue.add') {
    const options = knownNames.size === 0 ? 'options' : `{ ${[...knownNames].join(', ')} }`;
    return `Call add(data, ${options}): a job has no name.`;
  }
  if (knownNames.size === 0) return `${method} takes no options.`;
  // `lockAge` is an internal option, so it is not advertised.
  return `${method} takes { ${[...knownNames].filter((name) => name !== 'lockAge').join(', ')} }.`;
}

/**
 * Returns advice for an unknown name. It tries our names in another case or without `Ms`, then
 * names from other libraries, and then typos.
 */
function suggestOption(name: string, knownNames: OptionNames): string | undefined {
  const input = name.toLowerCase().replaceAll(/[-_]/g, '');
  const matchesInput = ([, theirs]: readonly [string, string]) => theirs.split(' ').includes(input);
  const equivalents = FOREIGN_NAMES.filter(matchesInput).flatMap(([ours]) => ours.split(' '));
  const meant =
    [...knownNames].find((ours) => [input, `${input}ms`].includes(ours.toLowerCase())) ??
    equivalents.find((ours) => knownNames.has(ours)) ??
    [...knownNames].find((ours) => isTypoOf(ours.toLowerCase(), input));
  if (meant === undefined) return FOREIGN_NAME_ADVICE.find(matchesInput)?.[0];
  if (input.endsWith('attempts')) return `Did you mean ${meant}, which is one less?`;
  return `Did you mean ${meant}${meant.endsWith('Ms') ? ' (in milliseconds)' : ''}?`;
}

/** Whether `input` is `ours` with one letter missing, added, wrong or swapped, or another unit. */
function isTypoOf(ours: string, input: string): boolean {
  if (ours.endsWith('ms') && input.startsWith(ours.slice(0, -'ms'.length))) return true;
  // Short names are skipped, because too many words are within one letter of them.
  if (ours.length < 4 || input.length > ours.length + 1) return false;
  // Two words are one typo apart if dropping at most one letter from each makes them equal.
  const variants = withoutOneLetter(ours);
  return withoutOneLetter(input).some((shorter) => variants.includes(shorter));
}

/** Returns `word` itself and every variant of it with one letter removed. */
function withoutOneLetter(word: string): string[] {
  return [word, ...Array.from(word, (_, index) => word.slice(0, index) + word.slice(index + 1))];
}
