import type { UntypedServiceImplementation } from '@grpc/grpc-js';
import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError, type Outcome } from '../../core/errors.js';
import { expiryAfter } from '../../core/records/expiry.js';
import { checkKey, checkValue, MAX_TTL_MS, type Limits } from '../../core/limits.js';
import { encodeRecord, versionOf } from '../../core/records/record.js';
import { encodeVersion, readVersion, type Version } from '../../core/records/version.js';
import { PLAIN, type CallOptions, type NodeAnswer } from '../../io/messages/link.js';
import { sleep } from '../../io/ports/timers.js';
import {
  receiptOrNull,
  requireAtMost,
  requireConsistency,
  versionFromWire,
  versionOrNull,
  versionToWire,
} from '../messages/codec.js';
import { entryToWire } from '../messages/entry-codec.js';
import { KV_SERVICE } from '../messages/services.js';
import type { KvBackend, KvOperation } from './kv-backend.js';
import { expectationFromWire, linearToReply, outcomeToReply } from '../messages/linear-replies.js';
import type { LinkFaults } from '../links/link-faults.js';
import { v1 } from '../messages/messages.js';
import { toKvError, codeToWire, outcomeToWire } from '../messages/status.js';
import { handlersOf, type UnaryContext } from './handlers.js';
import { answerChanges, answerHold, answerScan } from './range-calls.js';
import { answerCommit } from './commit-call.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { bytesOfCommit } from '../channel/call-budgets.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import { formatRequestId } from '../../core/paxos/request-id.js';

const MAX_BATCH_ITEMS = 10_000;
/** The number of a batch's operations that run concurrently. */
const BATCH_PARALLELISM = 256;
/**
 * The fraction of a batch response that values may occupy. The rest is for keys, versions and error
 * messages.
 */
const BATCH_VALUE_SHARE = 0.5;

export interface KvServiceOptions extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly nodeId: string;
  readonly backend: KvBackend;
  readonly limits: Limits;
  readonly faults: LinkFaults;
  readonly sizes: RecordSizes;
}

/**
 * Creates the handlers for the unary methods of the `Kv` gRPC service, which clients in other
 * languages use. (The SDK multiplexes its calls over one stream instead.) They validate each
 * request, build its record, and pass it to the coordinator within the connection's memory budget.
 */
export function createKvService(options: KvServiceOptions): UntypedServiceImplementation {
  const { backend } = options;
  const service = new KvService(options);
  return handlersOf(options, KV_SERVICE, {
    get: (request, at) => service.get(request, at),
    put: (request, at) => service.write(request, at),
    delete: (request, at) => service.write(request, at),
    batch: (request, at) => service.batch(request, at),
    outcome: (request, at) => service.outcome(request, at),
    commit: (request, at) => service.commit(request, at),
    scan: (request, at) => service.delayed(answerScan(backend, request, at)),
    hold: (request, at) => service.delayed(answerHold(backend, request, at)),
    changes: (request, at) => service.delayed(answerChanges(backend, request, at)),
  });
}

/** A get, either on its own or as an item of a batch. */
type Read = Pick<v1.GetRequest, 'key' | 'consistency' | 'zone' | 'receipt' | 'minVersion'>;

/** A put or delete, either on its own or as an item of a batch. */
interface Write extends Omit<Read, 'minVersion'> {
  /** Absent for a delete. */
  readonly value?: Uint8Array;
  /** 0 if the value does not expire. */
  readonly ttlMs?: number;
  readonly version?: v1.Version.$Properties | null | undefined;
  readonly expect?: v1.Expectation.$Properties | null | undefined;
}

interface Target extends Pick<KvOperation, 'kind' | 'key'> {
  /** Only for a put or commit. */
  readonly record?: Uint8Array;
  /** The options that the request sets. The others take their defaults from {@link PLAIN}. */
  readonly options: Pick<CallOptions, 'level'> & Partial<CallOptions>;
  /**
   * Whether the caller supplied the version. The write may then be a retry of one that took effect,
   * so every failure has the outcome `unknown`.
   */
  readonly wasSentBefore?: boolean;
}

class KvService {
  constructor(private readonly options: KvServiceOptions) {}

  async get(request: Read, context: UnaryContext): Promise<v1.GetResponse.$Properties> {
    const { zone, receipt, minVersion: least } = request;
    const key = this.#checkedKey(request.key);
    const minVersion = least ? encodeVersion(versionFromWire(least, 'min_version')) : NO_BYTES;
    const options = { level: requireConsistency(request.consistency), zone, receipt, minVersion };
    const answer = await this.#execute({ kind: 'get', key, options }, context);
    return { ...entryToWire(answer.record), receipt: receiptOrNull(answer.receipt) };
  }

  commit(request: v1.CommitRequest, context: UnaryContext): Promise<v1.CommitResponse.$Properties> {
    const options = { level: 'LINEARIZABLE' } as const;
    const wasSentBefore = Boolean(request.requestId);
    return answerCommit(request, this.options, (key, record) =>
      this.#execute({ kind: 'commit', key, record, options, wasSentBefore }, context),
    );
  }

  async outcome(
    request: v1.OutcomeRequest,
    context: UnaryContext,
  ): Promise<v1.OutcomeResponse.$Properties> {
    const id = versionFromWire(request.requestId ?? {}, 'request_id');
    const target: Target = {
      kind: request.ofCommit ? 'commit-outcome' : 'outcome',
      key: this.#checkedKey(request.key),
      options: { level: 'LINEARIZABLE', requestId: encodeVersion(id) },
    };
    try {
      return outcomeToReply(await this.#execute(target, context));
    } catch (error) {
      // The coordinator reports REFUSED if the key no longer records this request.
      if (!(error instanceof KvError && error.code === 'REFUSED')) throw error;
      return { result: v1.OutcomeResponse.Result.FORGOTTEN };
    }
  }

  /**
   * Executes the items independently, and returns their results in the same order. Only the first
   * item is traced.
   */
  async batch(
    request: v1.BatchRequest,
    context: UnaryContext,
  ): Promise<v1.BatchResponse.$Properties> {
    const { items, consistency, zone } = request;
    const { signal } = context;
    requireAtMost(items.length, MAX_BATCH_ITEMS, 'items');
    requireConsistency(consistency);
    const results = Array.from<v1.BatchResult.$Properties>({ length: items.length });
    let next = 0;
    let valueBytes = 0;
    const maxValueBytes = this.options.limits.maxFrameBytes * BATCH_VALUE_SHARE;
    const untraced = { ...context, traceparent: NO_BYTES };
    const work = async (): Promise<void> => {
      while (next < items.length && !signal.aborted) {
        const index = next++;
        const item = items[index] as v1.BatchItem;
        const at = index === 0 ? context : untraced;
        let result = await this.#item(item, { consistency, zone }, at).catch(failedResult);
        valueBytes += result.value?.length ?? 0;
        if (valueBytes > maxValueBytes && result.value !== undefined) {
          const problem = `the values of this batch exceed ${maxValueBytes} bytes; ask for fewer`;
          result = failedResult(invalidArgument('items', problem));
        }
        results[index] = result;
      }
    };
    await Promise.all(Array.from({ length: Math.min(BATCH_PARALLELISM, items.length) }, work));
    if (signal.aborted) throw callerGone('unknown');
    return { results };
  }

  /** Resolves with the response after any delay that fault injection has configured. */
  async delayed<T>(answering: Promise<T>): Promise<T> {
    const answer = await answering;
    const { faults, timers } = this.options;
    if (faults.delayMs > 0) await sleep(timers, faults.delayMs);
    return answer;
  }

  async #item(
    item: v1.BatchItem,
    level: Pick<Read, 'consistency' | 'zone'>,
    context: UnaryContext,
  ): Promise<v1.BatchResult.$Properties> {
    const { kind, key, version, value, ttlMs } = item;
    if (ttlMs !== 0 && kind !== v1.BatchItem.Kind.PUT) {
      throw invalidArgument('ttl_ms', 'is only for puts');
    }
    const { GET, PUT, DELETE } = v1.BatchItem.Kind;
    if (kind === GET) return this.get({ key, ...level, receipt: false }, context);
    if (kind === PUT || kind === DELETE) {
      const write = { key, ttlMs, version, ...level, receipt: false };
      const written = await this.write(kind === PUT ? { ...write, value } : write, context);
      return { version: written.version ?? null, shadowedBy: written.shadowedBy ?? null };
    }
    throw invalidArgument('kind', `${String(kind)} is none of GET, PUT, DELETE`);
  }

  async write(write: Write, context: UnaryContext): Promise<v1.PutResponse.$Properties> {
    const { value, ttlMs = 0, zone, receipt } = write;
    const key = this.#checkedKey(write.key);
    const level = requireConsistency(write.consistency);
    const expect = expectationFromWire(write.expect);
    const tooLarge = checkValue(value?.length ?? 0, this.options.limits);
    if (tooLarge !== undefined) throw tooLarge;
    const version = write.version
      ? versionFromWire(write.version, 'version')
      : await this.options.backend.stamp();
    if (ttlMs !== 0) this.#checkTtl(ttlMs, version, Boolean(write.version));
    const tombstone = value === undefined;
    const record = encodeRecord(key, {
      version,
      tombstone,
      ...(ttlMs === 0 ? {} : { expiresAtMs: expiryAfter(version, ttlMs) }),
      value: value ?? NO_BYTES,
    });
    const wasSentBefore = Boolean(write.version);
    const options = { level, zone, receipt, expect };
    const target: Target = { kind: 'put', key, record, options, wasSentBefore };
    const answer = await this.#execute(target, context);
    // Only LINEARIZABLE writes have a result code.
    if (answer.result !== undefined) return linearToReply(version, answer);
    return {
      version: versionToWire(answer.version ? readVersion(answer.version, 0) : version),
      // `shadow` is the header of the newer record that superseded this write, if any.
      shadowedBy: versionOrNull(answer.shadow && versionOf(answer.shadow)),
      receipt: receiptOrNull(answer.receipt),
    };
  }

  /**
   * Checks the TTL's limit. Also rejects a TTL that has already elapsed, counted from a version
   * that the caller supplied.
   */
  #checkTtl(ttlMs: number, version: Version, isCallersStamp: boolean): void {
    requireAtMost(ttlMs, MAX_TTL_MS, 'ttl_ms');
    const agoMs = this.options.clock.wallMs() - expiryAfter(version, ttlMs);
    if (isCallersStamp && agoMs >= 0) {
      const problem = `ttl_ms: ${ttlMs}, counted from its version the value expired ${agoMs} ms ago`;
      throw new KvError('INVALID_ARGUMENT', problem, { outcome: 'unknown' });
    }
  }

  /**
   * Executes the operation once the memory budget allows it. Resolves with a successful response,
   * and throws for a failure.
   */
  #execute(target: Target, context: UnaryContext): Promise<NodeAnswer> {
    const { sizes } = this.options;
    const { kind, key, record = NO_BYTES, options } = target;
    const execute = () => this.#executeNow(target, context);
    const { account, signal } = context;
    const stored = kind === 'commit' ? bytesOfCommit(key, record, sizes) : sizes.sizeOf(key);
    if (kind === 'get' && stored === 0)
      return account.read(signal, execute, (answer) => answer.record?.length ?? 0);
    const isPlainWrite = kind === 'put' && options.level !== 'LINEARIZABLE';
    return account.during(record.length + (isPlainWrite ? 0 : stored), signal, execute);
  }

  async #executeNow(target: Target, context: UnaryContext): Promise<NodeAnswer> {
    const { backend } = this.options;
    const { signal, deadlineMs } = context;
    const { kind, key, record = NO_BYTES, wasSentBefore = false } = target;
    const options = { ...PLAIN, ...target.options, traceparent: context.traceparent };
    if (signal.aborted) throw callerGone(wasSentBefore ? 'unknown' : 'none');
    const answering = new Promise<NodeAnswer>((resolve) => {
      const operation: KvOperation = {
        kind,
        key,
        record,
        options,
        fresh: record.length > 0 && !wasSentBefore,
        deadlineMs,
        onAnswer(given) {
          operation.meter?.answered(operation, given);
          signal.removeEventListener('abort', onAbort);
          resolve(given);
        },
      };
      const onAbort = (): void => backend.cancel(operation);
      signal.addEventListener('abort', onAbort);
      backend.execute(operation);
    });
    const answer = await this.delayed(answering);
    if (answer.code === undefined) return answer;
    const outcome = wasSentBefore ? 'unknown' : answer.outcome;
    // If a LINEARIZABLE write's outcome is unknown, include the id with which the caller can query
    // it.
    const hasId = outcome === 'unknown' && record.length > 0 && options.level === 'LINEARIZABLE';
    const request = hasId && { key, version: versionOf(record), isCommit: kind === 'commit' };
    throw new KvError(answer.code, answer.message, {
      outcome,
      node: this.options.nodeId,
      ...(request && { requestId: formatRequestId(request) }),
      ...(answer.receipt === undefined ? {} : { receipt: answer.receipt }),
    });
  }

  #checkedKey(key: Uint8Array): Uint8Array {
    const problem = checkKey(key, this.options.limits);
    if (problem !== undefined) throw problem;
    return key;
  }
}

function callerGone(outcome: Outcome): KvError {
  return new KvError('CANCELLED', 'the caller disconnected', { outcome });
}

function failedResult(thrown: unknown): v1.BatchResult.$Properties {
  const { code, outcome, message } = toKvError(thrown);
  return { code: codeToWire(code), outcome: outcomeToWire(outcome), message };
}
