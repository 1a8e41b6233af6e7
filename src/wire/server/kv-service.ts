import type { UntypedServiceImplementation } from '@grpc/grpc-js';
import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError, type Outcome } from '../../core/errors.js';
import { expiryAfter } from '../../core/records/expiry.js';
import { checkKey, checkValue, MAX_TTL_MS, type Limits } from '../../core/limits.js';
import { encodeRecord, versionOf } from '../../core/records/record.js';
import { encodeVersion, readVersion, type Version } from '../../core/records/version.js';
import {
  DEFAULT_CALL_OPTIONS,
  type CallOptions,
  type NodeResponse,
} from '../../io/messages/link.js';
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
import type { KvBackend, KvOperation } from '../../io/messages/kv-backend.js';
import {
  expectationFromWire,
  linearizableWriteToWire,
  outcomeResponseToWire,
} from '../messages/linearizable-responses.js';
import type { LinkFaults } from '../links/link-faults.js';
import { v1 } from '../messages/messages.js';
import { toKvError, codeToWire, outcomeToWire } from '../messages/status.js';
import { toGrpcHandlers, type UnaryContext } from './handlers.js';
import { handleChanges, handleHold, handleScan } from './range-calls.js';
import { handleCommit } from './commit-call.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { estimateCommitReadBytes } from '../channel/call-budgets.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import { formatRequestId } from '../../core/paxos/request-id.js';

/** The number of a batch's operations that run concurrently. */
const BATCH_PARALLELISM = 256;
/**
 * The fraction of a batch response that values may occupy. The rest is for keys, versions and error
 * messages.
 */
const BATCH_VALUE_FRACTION = 0.5;

export interface KvServiceOptions extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly nodeId: string;
  readonly backend: KvBackend;
  readonly limits: Limits;
  /** The injected network faults, of which only the delay applies here. */
  readonly faults: LinkFaults;
  /** Estimates the sizes of stored records, so that memory can be reserved before a read. */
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
  return toGrpcHandlers(options, KV_SERVICE, {
    get: (request, callContext) => service.get(request, callContext),
    put: (request, callContext) => service.write(request, callContext),
    delete: (request, callContext) => service.write(request, callContext),
    batch: (request, callContext) => service.batch(request, callContext),
    outcome: (request, callContext) => service.outcome(request, callContext),
    commit: (request, callContext) => service.commit(request, callContext),
    scan: (request, callContext) =>
      service.withInjectedDelay(handleScan(backend, request, callContext)),
    hold: (request, callContext) =>
      service.withInjectedDelay(handleHold(backend, request, callContext)),
    changes: (request, callContext) =>
      service.withInjectedDelay(handleChanges(backend, request, callContext)),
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

interface OperationSpec extends Pick<KvOperation, 'kind' | 'key'> {
  /** Only for a put or commit. */
  readonly record?: Uint8Array;
  /** The options that the request sets. The others come from {@link DEFAULT_CALL_OPTIONS}. */
  readonly options: Pick<CallOptions, 'level'> & Partial<CallOptions>;
  /**
   * True if the caller supplied the version or request id. The write may then be a retry of one
   * that took effect, so every failure has the outcome `unknown`, never `none` (no effect).
   */
  readonly mayBeRetry?: boolean;
}

class KvService {
  constructor(private readonly options: KvServiceOptions) {}

  async get(request: Read, context: UnaryContext): Promise<v1.GetResponse.$Properties> {
    const { zone, receipt, minVersion: requestedMinVersion } = request;
    const key = this.#requireValidKey(request.key);
    const minVersion = requestedMinVersion
      ? encodeVersion(versionFromWire(requestedMinVersion, 'min_version'))
      : NO_BYTES;
    const options = {
      level: requireConsistency(request.consistency),
      zone,
      receipt,
      minVersion,
      minIsChange: true,
    };
    const response = await this.#execute({ kind: 'get', key, options }, context);
    return { ...entryToWire(response.record), receipt: receiptOrNull(response.receipt) };
  }

  commit(request: v1.CommitRequest, context: UnaryContext): Promise<v1.CommitResponse.$Properties> {
    const options = { level: 'LINEARIZABLE' } as const;
    const mayBeRetry = Boolean(request.requestId);
    return handleCommit(request, this.options, (key, record) =>
      this.#execute({ kind: 'commit', key, record, options, mayBeRetry }, context),
    );
  }

  /** Reports whether an earlier LINEARIZABLE write or commit has taken effect. */
  async outcome(
    request: v1.OutcomeRequest,
    context: UnaryContext,
  ): Promise<v1.OutcomeResponse.$Properties> {
    const id = versionFromWire(request.requestId ?? {}, 'request_id');
    const spec: OperationSpec = {
      kind: request.ofCommit ? 'commit-outcome' : 'outcome',
      key: this.#requireValidKey(request.key),
      options: { level: 'LINEARIZABLE', requestId: encodeVersion(id) },
    };
    try {
      return outcomeResponseToWire(await this.#execute(spec, context));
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
    requireConsistency(consistency);
    const results = Array.from<v1.BatchResult.$Properties>({ length: items.length });
    let nextIndex = 0;
    let valueBytes = 0;
    const maxValueBytes = this.options.limits.maxFrameBytes * BATCH_VALUE_FRACTION;
    const untraced = { ...context, traceparent: NO_BYTES };
    // Several workers run at once. Each takes the next item until none is left.
    const runWorker = async (): Promise<void> => {
      while (nextIndex < items.length && !signal.aborted) {
        const index = nextIndex++;
        const item = items[index] as v1.BatchItem;
        const callContext = index === 0 ? context : untraced;
        let result = await this.#executeBatchItem(item, { consistency, zone }, callContext).catch(
          toFailedBatchResult,
        );
        valueBytes += result.value?.length ?? 0;
        if (valueBytes > maxValueBytes && result.value !== undefined) {
          const problem = `the values of this batch exceed ${maxValueBytes} bytes; ask for fewer`;
          result = toFailedBatchResult(invalidArgument('items', problem));
        }
        results[index] = result;
      }
    };
    await Promise.all(Array.from({ length: Math.min(BATCH_PARALLELISM, items.length) }, runWorker));
    if (signal.aborted) throw disconnectedError('unknown');
    return { results };
  }

  /** Resolves with the response after any delay that fault injection has configured. */
  async withInjectedDelay<T>(pendingResponse: Promise<T>): Promise<T> {
    const response = await pendingResponse;
    const { faults, timers } = this.options;
    if (faults.delayMs > 0) await sleep(timers, faults.delayMs);
    return response;
  }

  async #executeBatchItem(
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
    throw invalidArgument('kind', `${String(kind)} is not one of GET, PUT, DELETE`);
  }

  /** Executes a put or a delete. If the caller gave no version, `backend.stamp()` generates one. */
  async write(write: Write, context: UnaryContext): Promise<v1.PutResponse.$Properties> {
    const { value, ttlMs = 0, zone, receipt } = write;
    const key = this.#requireValidKey(write.key);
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
    const mayBeRetry = Boolean(write.version);
    const options = { level, zone, receipt, expect };
    const spec: OperationSpec = { kind: 'put', key, record, options, mayBeRetry };
    const response = await this.#execute(spec, context);
    // Only LINEARIZABLE writes have a result code.
    if (response.result !== undefined) return linearizableWriteToWire(version, response);
    return {
      version: versionToWire(response.version ? readVersion(response.version, 0) : version),
      shadowedBy: versionOrNull(response.shadowingHeader && versionOf(response.shadowingHeader)),
      receipt: receiptOrNull(response.receipt),
    };
  }

  /**
   * Throws if the TTL is too long, or if the value has already expired. A TTL counts from the
   * write's version, so a value can be expired on arrival if the caller supplied an old version.
   * That error has the outcome `unknown`, because the write may be a retry of one that took effect.
   */
  #checkTtl(ttlMs: number, version: Version, isCallerVersion: boolean): void {
    requireAtMost(ttlMs, MAX_TTL_MS, 'ttl_ms');
    const expiredAgoMs = this.options.clock.wallMs() - expiryAfter(version, ttlMs);
    if (isCallerVersion && expiredAgoMs >= 0) {
      const problem = `ttl_ms: ${ttlMs}, counted from its version the value expired ${expiredAgoMs} ms ago`;
      throw new KvError('INVALID_ARGUMENT', problem, { outcome: 'unknown' });
    }
  }

  /**
   * Executes the operation once the memory budget allows it. Resolves with a successful response,
   * and throws for a failure.
   */
  #execute(spec: OperationSpec, context: UnaryContext): Promise<NodeResponse> {
    const { sizes } = this.options;
    const { kind, key, record = NO_BYTES, options } = spec;
    const execute = () => this.#executeNow(spec, context);
    // `account` is the connection's memory budget.
    const { account, signal } = context;
    const storedBytes =
      kind === 'commit' ? estimateCommitReadBytes(key, record, sizes) : sizes.sizeOf(key);
    // The estimate is 0 if the record is small or its size is unknown. Such a get reserves nothing
    // in advance. If its result does not fit the budget, `account.read` waits for memory and reads
    // again.
    if (kind === 'get' && storedBytes === 0)
      return account.read(signal, execute, (response) => response.record?.length ?? 0);
    // Reserve memory for the request's record and for the stored record. A plain write does not
    // read the stored record.
    const isPlainWrite = kind === 'put' && options.level !== 'LINEARIZABLE';
    return account.runWithBytes(record.length + (isPlainWrite ? 0 : storedBytes), signal, execute);
  }

  async #executeNow(spec: OperationSpec, context: UnaryContext): Promise<NodeResponse> {
    const { backend } = this.options;
    const { signal, deadlineMs } = context;
    const { kind, key, record = NO_BYTES, mayBeRetry = false } = spec;
    const options = { ...DEFAULT_CALL_OPTIONS, ...spec.options, traceparent: context.traceparent };
    if (signal.aborted) throw disconnectedError(mayBeRetry ? 'unknown' : 'none');
    const pendingResponse = new Promise<NodeResponse>((resolve) => {
      const operation: KvOperation = {
        kind,
        key,
        record,
        options,
        // Only writes have a record. A write with a new version cannot have had an earlier attempt.
        fresh: record.length > 0 && !mayBeRetry,
        deadlineMs,
        onResponse(result) {
          // A backend that records metrics has set `meter` on the operation.
          operation.meter?.recordResponse(operation, result);
          signal.removeEventListener('abort', onAbort);
          resolve(result);
        },
      };
      const onAbort = (): void => backend.cancel(operation);
      signal.addEventListener('abort', onAbort);
      backend.execute(operation);
    });
    const response = await this.withInjectedDelay(pendingResponse);
    if (response.code === undefined) return response;
    const outcome = mayBeRetry ? 'unknown' : response.outcome;
    // If a LINEARIZABLE write's outcome is unknown, include the id with which the caller can query
    // it.
    const needsRequestId =
      outcome === 'unknown' && record.length > 0 && options.level === 'LINEARIZABLE';
    const requestIdFields = needsRequestId && {
      key,
      version: versionOf(record),
      isCommit: kind === 'commit',
    };
    throw new KvError(response.code, response.message, {
      outcome,
      node: this.options.nodeId,
      ...(requestIdFields && { requestId: formatRequestId(requestIdFields) }),
      ...(response.receipt === undefined ? {} : { receipt: response.receipt }),
    });
  }

  #requireValidKey(key: Uint8Array): Uint8Array {
    const problem = checkKey(key, this.options.limits);
    if (problem !== undefined) throw problem;
    return key;
  }
}

function disconnectedError(outcome: Outcome): KvError {
  return new KvError('CANCELLED', 'the caller disconnected', { outcome });
}

function toFailedBatchResult(thrown: unknown): v1.BatchResult.$Properties {
  const { code, outcome, message } = toKvError(thrown);
  return { code: codeToWire(code), outcome: outcomeToWire(outcome), message };
}
