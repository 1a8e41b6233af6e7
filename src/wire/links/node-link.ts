import type { CallSignal } from '../../core/cancellation.js';
import type { ErrorCode, Outcome } from '../../core/errors.js';
import { IN_TURN, isAnsweredCode } from '../../core/paxos/dedup-table.js';
import { DEFAULT_LIMITS, type Limits } from '../../core/limits.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import { VERSION_BYTES } from '../../core/records/version.js';
import type { Clock } from '../../io/ports/clock.js';
import {
  SUCCEEDED,
  type CallKind,
  type Link,
  type Linker,
  type LinkState,
  type NodeAnswer,
  type NodeCall,
  type NodeFailure,
  type NodePage,
  type NodePong,
  type PageRequest,
  type Welcome,
} from '../../io/messages/link.js';
import { deadlineTimers } from '../../io/ports/timers.js';
import type { ChannelBounds } from '../channel/call-table.js';
import { ChannelClient } from '../channel/channel-client.js';
import type { OutgoingMessage } from '../channel/frame-writer.js';
import { OutgoingCall } from '../channel/outgoing-call.js';
import { hasRareOptions, isPlainPut } from '../messages/call-options.js';
import { consistencyToWire, receiptFromWire } from '../messages/codec.js';
import { helloOfClient } from '../messages/greeting.js';
import { v1 } from '../messages/messages.js';
import { decodeNodePage, encodePageRequest, PAGE_CALLS } from '../messages/range-codec.js';
import { KV_SERVICE } from '../messages/services.js';
import { codeFromWire, outcomeFromWire } from '../messages/status.js';
import type { DialOptions } from '../tls/dial.js';
import { type SystemPorts } from '../../io/ports/system-ports.js';

export interface GrpcLinkerOptions extends Pick<SystemPorts, 'clock' | 'timers' | 'random'> {
  readonly limits?: Limits;
  /** Without it, the connection has no TLS. */
  readonly tls?: DialOptions | undefined;
  readonly bounds?: ChannelBounds;
}

/** Connects the SDK to nodes over gRPC, with a channel to each. */
export function createGrpcLinker(options: GrpcLinkerOptions): Linker {
  return {
    open: (endpoint, onState, clusterIdentity) =>
      new ChannelLink(endpoint, onState, clusterIdentity, options),
  };
}

class ChannelLink implements Link {
  readonly #channel: ChannelClient;
  readonly #clock: Clock;

  constructor(
    readonly endpoint: string,
    onState: (state: LinkState) => void,
    clusterIdentity: (() => string) | undefined,
    options: GrpcLinkerOptions,
  ) {
    const { clock, timers, random, limits = DEFAULT_LIMITS, bounds } = options;
    this.#clock = clock;
    this.#channel = new ChannelClient({
      endpoint,
      path: KV_SERVICE.channel.path,
      hello: helloOfClient(clusterIdentity),
      onState,
      retryRefused: false,
      tls: options.tls,
      limits,
      ...(bounds === undefined ? {} : { bounds }),
      clock,
      timers: deadlineTimers(timers, clock),
      random,
    });
  }

  get isTransferring(): boolean {
    return this.#channel.isTransferring;
  }

  get welcome(): Welcome | undefined {
    const { state } = this.#channel;
    return state?.kind === 'open' ? state.welcome : undefined;
  }

  send(call: NodeCall): void {
    this.#channel.send(new OutgoingOperation(call, this.#deadlineIn(call.timeoutMs)));
  }

  cancel(call: NodeCall): void {
    const outgoing = this.#channel.find(
      (one) => one instanceof OutgoingOperation && one.call === call,
    );
    if (outgoing !== undefined) this.#channel.cancel(outgoing);
  }

  page(request: PageRequest, signal?: CallSignal): Promise<NodePage | NodeFailure> {
    return new Promise((resolve) => {
      const deadlineMs = this.#deadlineIn(request.timeoutMs);
      const call = new OutgoingPageRequest(request, deadlineMs, (answer) => {
        signal?.removeEventListener('abort', onAbort);
        resolve(answer);
      });
      const onAbort = (): void => this.#channel.cancel(call);
      signal?.addEventListener('abort', onAbort);
      this.#channel.send(call);
      if (signal?.aborted === true) onAbort();
    });
  }

  ping(timeoutMs: number): Promise<NodePong | NodeFailure> {
    return new Promise((resolve) => {
      this.#channel.send(new OutgoingNodePing(this.#deadlineIn(timeoutMs), resolve));
    });
  }

  close(graceMs: number): Promise<void> {
    return this.#channel.close(graceMs);
  }

  #deadlineIn(timeoutMs: number): number {
    return this.#clock.monotonicMs() + timeoutMs;
  }
}

/** A get, put or outcome. Its answer is copied out of the frame, because users keep it. */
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

/** Whether this is a put without special options. */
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
  // A node that does not know this flag returns it as it was stored.
  const result = answer.result & ~IN_TURN;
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
    shadow: header.length === 0 ? undefined : header,
    receipt: answer.receipt ? receiptOf(answer.receipt) : undefined,
    ...(result === 0 ? {} : { result }),
    ...(version.length === 0 ? {} : { version: Buffer.from(version) }),
    ...(lockAgeMs === 0 ? {} : { lockAgeMs }),
  };
}

/** An unreadable receipt must not hide the answer that it explains. */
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

/** A call that changes nothing, so a failure has the outcome `none`. */
abstract class OutgoingQuestion<T> extends OutgoingCall {
  constructor(
    deadlineMs: number,
    payloadBytes: number,
    protected readonly resolve: (answer: T | NodeFailure) => void,
  ) {
    super(deadlineMs, payloadBytes);
  }

  protected abstract decode(body: Uint8Array): T;

  answered(answer: v1.Answer): void {
    const code = codeFromWire(answer.code);
    if (code !== undefined) {
      this.failed(code, answer.message);
      return;
    }
    let decoded: T;
    try {
      decoded = this.decode(answer.body);
    } catch (error) {
      this.failed('INTERNAL', `the node sent an answer that cannot be decoded (${String(error)})`);
      return;
    }
    this.resolve(decoded);
  }

  failed(code: ErrorCode, message: string): void {
    this.resolve({ kind: 'failure', code, outcome: 'none', message });
  }
}

class OutgoingPageRequest extends OutgoingQuestion<NodePage> {
  readonly #body: Uint8Array;

  constructor(
    readonly request: PageRequest,
    deadlineMs: number,
    resolve: (answer: NodePage | NodeFailure) => void,
  ) {
    const body = encodePageRequest(request);
    super(deadlineMs, body.length + request.zone.length * 3, resolve);
    this.#body = body;
  }

  message(id: number, timeoutMs: number): v1.Call.$Properties {
    const { level, zone, traceparent } = this.request;
    return {
      id,
      kind: PAGE_CALLS[this.request.kind],
      timeoutMs,
      consistency: consistencyToWire(level),
      zone,
      traceparent,
      body: this.#body,
    };
  }

  protected decode(body: Uint8Array): NodePage {
    return decodeNodePage(body);
  }
}

class OutgoingNodePing extends OutgoingQuestion<NodePong> {
  constructor(deadlineMs: number, resolve: (answer: NodePong | NodeFailure) => void) {
    super(deadlineMs, 0, resolve);
  }

  message(id: number, timeoutMs: number): v1.Call.$Properties {
    return { id, kind: v1.CallKind.CALL_PING, timeoutMs };
  }

  protected decode(body: Uint8Array): NodePong {
    const { wallMs, quarantined, placementVersion } = v1.Pong.decode(body);
    return { kind: 'pong', wallMs, quarantined, placementVersion };
  }
}
