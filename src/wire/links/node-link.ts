// The gRPC implementation of `Link`, the interface through which the SDK calls a node. It converts
// SDK calls to protobuf messages, and sends them over a channel.

import { Buffer } from 'node:buffer';
import { copyToBuffer } from '../../core/bytes.js';
import type { CallSignal } from '../../core/cancellation.js';
import type { ErrorCode, Outcome } from '../../core/errors.js';
import { isResultCode } from '../../core/paxos/dedup-table.js';
import { DEFAULT_LIMITS } from '../../core/limits.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import { VERSION_BYTES } from '../../core/records/version.js';
import {
  SUCCESS_RESPONSE,
  type CallKind,
  type ConnectStep,
  type Link,
  type Linker,
  type NodeResponse,
  type NodeCall,
  type NodeFailure,
  type NodePong,
  type PageResponse,
  type PageRequest,
  type Welcome,
} from '../../io/messages/link.js';
import type { Clock } from '../../io/ports/clock.js';
import { createDeadlineTimers } from '../../io/ports/timers.js';
import { ChannelClient, type ChannelClientOptions } from '../channel/channel-client.js';
import type { OutgoingMessage } from '../messages/frame-writer.js';
import { OutgoingCall } from '../channel/outgoing-call.js';
import { hasRareOptions, isPlainPut } from '../messages/call-options.js';
import { consistencyToWire, receiptFromWire } from '../messages/codec.js';
import { buildClientHello } from '../messages/handshake.js';
import { v1 } from '../messages/messages.js';
import { decodeNodePage, encodePageRequest, PAGE_CALL_KINDS } from '../messages/range-codec.js';
import { KV_SERVICE } from '../messages/services.js';
import { codeFromWire, outcomeFromWire } from '../messages/status.js';

const MAX_UTF8_BYTES_PER_CHAR = 3;

type LinkerOptions = Pick<
  ChannelClientOptions,
  'clock' | 'timers' | 'random' | 'tls' | 'bounds' | 'dialer' | 'maxBackoffMs'
>;

/** Creates the factory with which the SDK opens a link to each node. */
export function createGrpcLinker(options: LinkerOptions): Linker {
  const { clock } = options;
  // These timers let Node.js read its sockets first, so that a call whose response has already
  // arrived does not time out after the event loop has stalled.
  const timers = createDeadlineTimers(options.timers, clock);
  const { path } = KV_SERVICE.channel;
  const shared = { ...options, timers, limits: DEFAULT_LIMITS, path, retryRefused: false };
  return {
    open(endpoint, onState, clusterIdentity) {
      const hello = buildClientHello(clusterIdentity);
      const channel = new ChannelClient({ ...shared, endpoint, hello, onState });
      return new ChannelLink(endpoint, channel, clock);
    },
  };
}

class ChannelLink implements Link {
  constructor(
    readonly endpoint: string,
    private readonly channel: ChannelClient,
    private readonly clock: Clock,
  ) {}

  /** Whether a large message is in transit on a slow connection, which explains late responses. */
  get isTransferring(): boolean {
    return this.channel.isTransferring;
  }

  /** What the latest connection attempt is waiting for: DNS, TCP or the handshake. */
  get step(): ConnectStep {
    return this.channel.step;
  }

  /** The node's handshake message, or undefined while the channel is not open. */
  get welcome(): Welcome | undefined {
    const { state } = this.channel;
    return state?.kind === 'open' ? state.welcome : undefined;
  }

  send(call: NodeCall): void {
    this.channel.send(new OutgoingOperation(call, this.#deadlineAfter(call.timeoutMs)));
  }

  cancel(call: NodeCall): void {
    const outgoing = this.channel.find(
      (candidate) => candidate instanceof OutgoingOperation && candidate.call === call,
    );
    if (outgoing !== undefined) this.channel.cancel(outgoing);
  }

  /** Fetches one page of a ranged read, such as a scan. A failure resolves the promise too. */
  fetchPage(request: PageRequest, signal?: CallSignal): Promise<PageResponse> {
    const { kind, level, zone, traceparent, timeoutMs } = request;
    const body = encodePageRequest(request);
    const consistency = consistencyToWire(level);
    const fields = { kind: PAGE_CALL_KINDS[kind], consistency, zone, traceparent, body };
    return new Promise((resolve) => {
      const deadlineMs = this.#deadlineAfter(timeoutMs);
      const call = new OutgoingQuery(fields, decodeNodePage, deadlineMs, (response) => {
        signal?.removeEventListener('abort', onAbort);
        resolve(response);
      });
      const onAbort = (): void => this.channel.cancel(call);
      signal?.addEventListener('abort', onAbort);
      this.channel.send(call);
      if (signal?.aborted === true) onAbort();
    });
  }

  ping(timeoutMs: number): Promise<NodePong | NodeFailure> {
    return new Promise((resolve) => {
      this.channel.send(
        new OutgoingQuery(PING, decodePong, this.#deadlineAfter(timeoutMs), resolve),
      );
    });
  }

  close(graceMs: number): Promise<void> {
    return this.channel.close(graceMs);
  }

  #deadlineAfter(timeoutMs: number): number {
    return this.clock.monotonicMs() + timeoutMs;
  }
}

/**
 * A get, a put, a commit, or a query for the outcome of an earlier write. The record in its
 * response is copied out of the frame, because applications retain it.
 */
class OutgoingOperation extends OutgoingCall {
  constructor(
    readonly call: NodeCall,
    deadlineMs: number,
  ) {
    super(
      deadlineMs,
      call.key.length +
        call.record.length +
        call.options.expect.length +
        call.options.zone.length * MAX_UTF8_BYTES_PER_CHAR,
    );
  }

  message(id: number, timeoutMs: number): OutgoingMessage {
    const { call } = this;
    const { options, fresh } = call;
    return {
      id,
      kind: KIND_ON_WIRE[call.kind],
      timeoutMs,
      key: call.key,
      record: call.record,
      fresh,
      mayRestamp: fresh && options.mayRestamp,
      consistency: consistencyToWire(options.level),
      zone: options.zone,
      receipt: options.receipt,
      // One field on the wire carries either the request id of an outcome query, or the minimum
      // version that the caller accepts.
      version: options.requestId.length > 0 ? options.requestId : options.minVersion,
      expect: options.expect,
      traceparent: options.traceparent,
      // Rarely used options take a slower encoding path, so they are passed only if one is set.
      rare: hasRareOptions(options) ? options : undefined,
    };
  }

  /**
   * Returns the next call if it is a put that differs only in key and record, so both can share a
   * message.
   */
  override tryBatch(next: OutgoingCall): NodeCall | undefined {
    if (!(next instanceof OutgoingOperation)) return undefined;
    const { call } = this;
    const other = next.call;
    const canShareMessage =
      isBatchablePut(call) &&
      isBatchablePut(other) &&
      call.fresh === other.fresh &&
      call.options.mayRestamp === other.options.mayRestamp &&
      call.options.maxLagMs === other.options.maxLagMs &&
      call.options.level === other.options.level &&
      call.options.zone === other.options.zone;
    return canShareMessage ? other : undefined;
  }

  onResponse(response: v1.Answer): void {
    this.call.onResponse(decodeNodeResponse(response));
  }

  onFailure(code: ErrorCode, message: string, sent: boolean): void {
    // `unknown` means that the call may have taken effect. A get changes nothing, even if it was
    // sent.
    const outcome = sent && this.call.kind !== 'get' ? 'unknown' : 'none';
    const response = buildFailureResponse(code, outcome, message);
    this.call.onResponse(sent ? response : { ...response, isUnsent: true });
  }
}

/** Whether the call is a put with no options other than those that `tryBatch` compares. */
function isBatchablePut({ kind, options }: NodeCall): boolean {
  return kind === 'put' && isPlainPut(options);
}

const KIND_ON_WIRE: Readonly<Record<CallKind, v1.CallKind>> = {
  get: v1.CallKind.CALL_GET,
  put: v1.CallKind.CALL_PUT,
  outcome: v1.CallKind.CALL_OUTCOME,
  commit: v1.CallKind.CALL_COMMIT,
  // A query for the outcome of a commit is sent as a commit without a record.
  'commit-outcome': v1.CallKind.CALL_COMMIT,
};

function decodeNodeResponse(response: v1.Answer): NodeResponse {
  const { code, record, header, version, result, lockAgeMs } = response;
  const isEmpty = record.length + header.length + version.length + result === 0;
  if (isEmpty && code === v1.ErrorCode.ERROR_NONE && !response.receipt) return SUCCESS_RESPONSE;
  // Reject fields of impossible size.
  if (
    (record.length > 0 && record.length < HEADER_BYTES) ||
    (header.length > 0 && header.length !== HEADER_BYTES) ||
    (version.length > 0 && version.length !== VERSION_BYTES) ||
    (result !== 0 && !isResultCode(result))
  ) {
    return buildFailureResponse('INTERNAL', 'unknown', 'the node sent a malformed answer');
  }
  const decoded: NodeResponse = {
    code: codeFromWire(code),
    outcome: outcomeFromWire(response.outcome),
    message: response.message,
    record: record.length === 0 ? undefined : detachFromFrame(record),
    // The header of the newer record, if the write was shadowed.
    shadowingHeader: header.length === 0 ? undefined : header,
    receipt: response.receipt ? tryDecodeReceipt(response.receipt) : undefined,
  };
  if (result === 0 && version.length === 0 && lockAgeMs === 0) return decoded;
  return {
    ...decoded,
    ...(result === 0 ? {} : { result }),
    ...(version.length === 0 ? {} : { version: detachFromFrame(version) }),
    // For a lock's record: how long it has been unchanged.
    ...(lockAgeMs === 0 ? {} : { lockAgeMs }),
  };
}

/**
 * Returns bytes that do not keep the frame in memory. `ChunkReader.bytes` returns a `Buffer` only
 * if it has copied the field, so a `Buffer` needs no second copy.
 */
function detachFromFrame(field: Uint8Array): Buffer {
  return field instanceof Buffer ? field : copyToBuffer(field);
}

/**
 * Decodes the receipt (a report of how the request was executed). A malformed receipt is dropped,
 * so that it does not hide the response.
 */
function tryDecodeReceipt(receipt: v1.Receipt.$Properties): NodeResponse['receipt'] {
  try {
    return receiptFromWire(receipt);
  } catch {
    return undefined;
  }
}

function buildFailureResponse(code: ErrorCode, outcome: Outcome, message: string): NodeResponse {
  return {
    code,
    outcome,
    message,
    record: undefined,
    shadowingHeader: undefined,
    receipt: undefined,
  };
}

/**
 * A read-only call, such as a scan or a ping. Its failures always have the outcome `none` (no
 * effect).
 */
class OutgoingQuery<T> extends OutgoingCall {
  constructor(
    private readonly fields: v1.Call.$Properties,
    private readonly decode: (body: Uint8Array) => T,
    deadlineMs: number,
    private readonly resolve: (response: T | NodeFailure) => void,
  ) {
    super(
      deadlineMs,
      (fields.body?.length ?? 0) + (fields.zone?.length ?? 0) * MAX_UTF8_BYTES_PER_CHAR,
    );
  }

  message(id: number, timeoutMs: number): v1.Call.$Properties {
    return { id, timeoutMs, ...this.fields };
  }

  onResponse(response: v1.Answer): void {
    const code = codeFromWire(response.code);
    if (code !== undefined) return this.onFailure(code, response.message);
    try {
      this.resolve(this.decode(response.body));
    } catch (error) {
      this.onFailure(
        'INTERNAL',
        `the node sent an answer that cannot be decoded (${String(error)})`,
      );
    }
  }

  onFailure(code: ErrorCode, message: string): void {
    this.resolve({ kind: 'failure', code, outcome: 'none', message });
  }
}

const PING = { kind: v1.CallKind.CALL_PING };

function decodePong(body: Uint8Array): NodePong {
  const { wallMs, quarantined, placementVersion } = v1.Pong.decode(body);
  return { kind: 'pong', wallMs, quarantined, placementVersion };
}
