// The gRPC implementation of `Link`, the interface through which the SDK calls a node. It converts
// SDK calls to protobuf messages, and sends them over a channel: one stream that multiplexes many
// calls.

import type { CallSignal } from '../../core/cancellation.js';
import type { ErrorCode, Outcome } from '../../core/errors.js';
import { SERIAL, isAnsweredCode } from '../../core/paxos/dedup-table.js';
import { DEFAULT_LIMITS } from '../../core/limits.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import { VERSION_BYTES } from '../../core/records/version.js';
import {
  SUCCEEDED,
  type CallKind,
  type ConnectStep,
  type Link,
  type Linker,
  type NodeAnswer,
  type NodeCall,
  type NodeFailure,
  type NodePong,
  type PageAnswer,
  type PageRequest,
  type Welcome,
} from '../../io/messages/link.js';
import type { Clock } from '../../io/ports/clock.js';
import { deadlineTimers } from '../../io/ports/timers.js';
import { ChannelClient, type ChannelClientOptions } from '../channel/channel-client.js';
import type { OutgoingMessage } from '../channel/frame-writer.js';
import { OutgoingCall } from '../channel/outgoing-call.js';
import { hasRareOptions, isPlainPut } from '../messages/call-options.js';
import { consistencyToWire, receiptFromWire } from '../messages/codec.js';
import { helloOfClient } from '../messages/greeting.js';
import { v1 } from '../messages/messages.js';
import { decodeNodePage, encodePageRequest, PAGE_CALLS } from '../messages/range-codec.js';
import { KV_SERVICE } from '../messages/services.js';
import { codeFromWire, outcomeFromWire } from '../messages/status.js';

type LinkerOptions = Pick<ChannelClientOptions, 'clock' | 'timers' | 'random' | 'tls' | 'bounds'>;

/** Creates the factory with which the SDK opens a link to each node. */
export function createGrpcLinker(options: LinkerOptions): Linker {
  const { clock } = options;
  const timers = deadlineTimers(options.timers, clock);
  const { path } = KV_SERVICE.channel;
  const shared = { ...options, timers, limits: DEFAULT_LIMITS, path, retryRefused: false };
  return {
    open(endpoint, onState, clusterIdentity) {
      const hello = helloOfClient(clusterIdentity);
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

  get isTransferring(): boolean {
    return this.channel.isTransferring;
  }

  get step(): ConnectStep {
    return this.channel.step;
  }

  get welcome(): Welcome | undefined {
    const { state } = this.channel;
    return state?.kind === 'open' ? state.welcome : undefined;
  }

  send(call: NodeCall): void {
    this.channel.send(new OutgoingOperation(call, this.#deadlineIn(call.timeoutMs)));
  }

  cancel(call: NodeCall): void {
    const outgoing = this.channel.find(
      (one) => one instanceof OutgoingOperation && one.call === call,
    );
    if (outgoing !== undefined) this.channel.cancel(outgoing);
  }

  page(request: PageRequest, signal?: CallSignal): Promise<PageAnswer> {
    const { kind, level, zone, traceparent, timeoutMs } = request;
    const body = encodePageRequest(request);
    const consistency = consistencyToWire(level);
    const fields = { kind: PAGE_CALLS[kind], consistency, zone, traceparent, body };
    return new Promise((resolve) => {
      const deadlineMs = this.#deadlineIn(timeoutMs);
      const call = new OutgoingQuestion(fields, decodeNodePage, deadlineMs, (answer) => {
        signal?.removeEventListener('abort', onAbort);
        resolve(answer);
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
        new OutgoingQuestion(PING, decodePong, this.#deadlineIn(timeoutMs), resolve),
      );
    });
  }

  close(graceMs: number): Promise<void> {
    return this.channel.close(graceMs);
  }

  #deadlineIn(timeoutMs: number): number {
    return this.clock.monotonicMs() + timeoutMs;
  }
}

/**
 * A get, put, commit or outcome query. The record in its response is copied out of the frame,
 * because applications retain it.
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
        // A character takes up to 3 bytes in UTF-8.
        call.options.zone.length * 3,
    );
  }

  message(id: number, timeoutMs: number): OutgoingMessage {
    const { call } = this;
    const { options } = call;
    return {
      id,
      kind: KIND_ON_WIRE[call.kind],
      timeoutMs,
      key: call.key,
      record: call.record,
      fresh: call.fresh,
      consistency: consistencyToWire(options.level),
      zone: options.zone,
      receipt: options.receipt,
      // The request id and the minimum version share one field on the wire.
      version: options.requestId.length > 0 ? options.requestId : options.minVersion,
      expect: options.expect,
      traceparent: options.traceparent,
      rare: hasRareOptions(options) ? options : undefined,
    };
  }

  override batchedWith(next: OutgoingCall): NodeCall | undefined {
    if (!(next instanceof OutgoingOperation)) return undefined;
    const { call } = this;
    const other = next.call;
    const isAlike =
      isOrdinaryPut(call) &&
      isOrdinaryPut(other) &&
      call.fresh === other.fresh &&
      call.options.maxLagMs === other.options.maxLagMs &&
      call.options.level === other.options.level &&
      call.options.zone === other.options.zone;
    return isAlike ? other : undefined;
  }

  answered(answer: v1.Answer): void {
    this.call.onAnswer(nodeAnswerOf(answer));
  }

  failed(code: ErrorCode, message: string, sent: boolean): void {
    // A get changes nothing, even if it was sent.
    const outcome = sent && this.call.kind !== 'get' ? 'unknown' : 'none';
    const answer = failedAnswer(code, outcome, message);
    this.call.onAnswer(sent ? answer : { ...answer, isUnsent: true });
  }
}

function isOrdinaryPut({ kind, options }: NodeCall): boolean {
  return kind === 'put' && isPlainPut(options);
}

const KIND_ON_WIRE: Readonly<Record<CallKind, v1.CallKind>> = {
  get: v1.CallKind.CALL_GET,
  put: v1.CallKind.CALL_PUT,
  outcome: v1.CallKind.CALL_OUTCOME,
  commit: v1.CallKind.CALL_COMMIT,
  'commit-outcome': v1.CallKind.CALL_COMMIT,
};

function nodeAnswerOf(answer: v1.Answer): NodeAnswer {
  const { code, record, header, version, lockAgeMs } = answer;
  // `SERIAL` is a flag in the stored result code. A node that does not know the flag returns it
  // unchanged, so clear it here.
  const result = answer.result & ~SERIAL;
  const isBare = record.length + header.length + version.length + result === 0;
  if (isBare && code === v1.ErrorCode.ERROR_NONE && !answer.receipt) return SUCCEEDED;
  if (
    (record.length > 0 && record.length < HEADER_BYTES) ||
    (header.length > 0 && header.length !== HEADER_BYTES) ||
    (version.length > 0 && version.length !== VERSION_BYTES) ||
    (result !== 0 && !isAnsweredCode(result))
  ) {
    return failedAnswer('INTERNAL', 'unknown', 'the node sent a malformed answer');
  }
  return {
    code: codeFromWire(code),
    outcome: outcomeFromWire(answer.outcome),
    message: answer.message,
    record: record.length === 0 ? undefined : Buffer.from(record),
    // If a newer record superseded a put, the response carries that record's header.
    shadow: header.length === 0 ? undefined : header,
    receipt: answer.receipt ? receiptOf(answer.receipt) : undefined,
    ...(result === 0 ? {} : { result }),
    ...(version.length === 0 ? {} : { version: Buffer.from(version) }),
    ...(lockAgeMs === 0 ? {} : { lockAgeMs }),
  };
}

/**
 * Decodes the receipt (a report of how the request was executed). A malformed receipt is dropped,
 * so that it does not hide the response.
 */
function receiptOf(receipt: v1.Receipt.$Properties): NodeAnswer['receipt'] {
  try {
    return receiptFromWire(receipt);
  } catch {
    return undefined;
  }
}

function failedAnswer(code: ErrorCode, outcome: Outcome, message: string): NodeAnswer {
  return { code, outcome, message, record: undefined, shadow: undefined, receipt: undefined };
}

/**
 * A read-only call, such as a scan or a ping. Its failures always have the outcome `none` (no
 * effect).
 */
class OutgoingQuestion<T> extends OutgoingCall {
  constructor(
    private readonly fields: v1.Call.$Properties,
    private readonly decode: (body: Uint8Array) => T,
    deadlineMs: number,
    private readonly resolve: (answer: T | NodeFailure) => void,
  ) {
    super(deadlineMs, (fields.body?.length ?? 0) + (fields.zone?.length ?? 0) * 3);
  }

  message(id: number, timeoutMs: number): v1.Call.$Properties {
    return { id, timeoutMs, ...this.fields };
  }

  answered(answer: v1.Answer): void {
    const code = codeFromWire(answer.code);
    if (code !== undefined) return this.failed(code, answer.message);
    try {
      this.resolve(this.decode(answer.body));
    } catch (error) {
      this.failed('INTERNAL', `the node sent an answer that cannot be decoded (${String(error)})`);
    }
  }

  failed(code: ErrorCode, message: string): void {
    this.resolve({ kind: 'failure', code, outcome: 'none', message });
  }
}

const PING = { kind: v1.CallKind.CALL_PING };

function decodePong(body: Uint8Array): NodePong {
  const { wallMs, quarantined, placementVersion } = v1.Pong.decode(body);
  return { kind: 'pong', wallMs, quarantined, placementVersion };
}
