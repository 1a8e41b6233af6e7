import { Cancellation } from '../../core/cancellation.js';
import type { KvError } from '../../core/errors.js';
import { DEFAULT_TIMEOUT_MS, MAX_TIMEOUT_MS } from '../../core/limits.js';
import {
  SUCCEEDED,
  type CallKind,
  type CallOptions,
  type NodeAnswer,
  type Welcome,
} from '../../io/messages/link.js';
import type { CancellableCall, ChannelHost, ServerChannel } from '../channel/channel-server.js';
import { kindFromWire, optionsFromWire } from '../messages/call-options.js';
import { receiptToWire, requireAtMost, welcomeToWire } from '../messages/codec.js';
import type { OutgoingAnswer } from '../channel/frame-writer.js';
import { checkHello } from '../messages/greeting.js';
import type { AnswerMeter, KvBackend, KvOperation } from './kv-backend.js';
import type { LinkFaults } from '../links/link-faults.js';
import { v1 } from '../messages/messages.js';
import { decodePageRequest, nodePageBody } from '../messages/range-codec.js';
import { codeToWire, outcomeToWire } from '../messages/status.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { failedAnswer, Replier } from './replies.js';

export interface KvChannelOptions extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly backend: KvBackend;
  /** Returns the node's current description of itself and its cluster, for the handshake. */
  readonly welcome: () => Welcome;
  readonly release: string;
  readonly faults: LinkFaults;
}

/**
 * Executes the calls that SDK clients send over their channels (gRPC streams that multiplex calls).
 * It decodes each call, passes it to the coordinator, and encodes the response.
 */
export class KvChannelHost extends Replier implements ChannelHost {
  readonly nodeId: string;

  constructor(readonly options: KvChannelOptions) {
    super(options);
    this.nodeId = options.welcome().nodeId;
  }

  greet(hello: v1.Hello): v1.Welcome.$Properties | KvError {
    const welcome = this.options.welcome();
    return checkHello(hello, this.nodeId, welcome) ?? welcomeToWire(welcome, this.options.release);
  }

  start(call: v1.Call, channel: ServerChannel): CancellableCall | undefined {
    switch (call.kind) {
      case v1.CallKind.CALL_GET:
      case v1.CallKind.CALL_PUT:
      case v1.CallKind.CALL_OUTCOME:
      case v1.CallKind.CALL_COMMIT:
        return this.#startOperation(call, channel);
      case v1.CallKind.CALL_SCAN:
      case v1.CallKind.CALL_CHANGES:
      case v1.CallKind.CALL_HOLD:
        return this.#startPage(call, channel);
      case v1.CallKind.CALL_PING:
        this.reply(channel, { id: call.id, body: this.#pong() });
        return undefined;
      default:
        this.refuseKind(channel, call);
        return undefined;
    }
  }

  #startOperation(call: v1.Call, channel: ServerChannel): CancellableCall | undefined {
    let operation: ChannelOperation;
    try {
      operation = new ChannelOperation(this, call, channel, this.#deadlineOf(call));
    } catch (error) {
      this.refuse(channel, call, error);
      return undefined;
    }
    this.options.backend.execute(operation);
    return operation;
  }

  #startPage(call: v1.Call, channel: ServerChannel): CancellableCall {
    const signal = new Cancellation();
    this.replyLater(channel, call, this.#page(call, signal));
    return { cancel: () => signal.abort() };
  }

  async #page(call: v1.Call, signal: Cancellation): Promise<OutgoingAnswer> {
    const deadlineMs = this.#deadlineOf(call);
    const page = await this.options.backend.page(decodePageRequest(call), deadlineMs, signal);
    return page.kind === 'page'
      ? { id: call.id, body: nodePageBody(page) }
      : failedAnswer(call.id, page);
  }

  #pong(): Uint8Array {
    const { nodeId, wallMs, quarantined, placementVersion } = this.options.welcome();
    return v1.Pong.encode({ nodeId, wallMs, quarantined, placementVersion }).finish();
  }

  #deadlineOf(call: v1.Call): number {
    const timeoutMs = call.timeoutMs || DEFAULT_TIMEOUT_MS;
    requireAtMost(timeoutMs, MAX_TIMEOUT_MS, 'timeout_ms');
    return this.options.clock.monotonicMs() + timeoutMs;
  }
}

/**
 * A call received on a channel. It doubles as the coordinator's operation, which saves an
 * allocation.
 */
class ChannelOperation implements KvOperation, CancellableCall {
  readonly kind: CallKind;
  readonly key: Uint8Array;
  readonly record: Uint8Array;
  readonly options: CallOptions;
  readonly fresh: boolean;
  passedOnAs: KvOperation | undefined;
  meter: AnswerMeter | undefined;
  readonly #id: number;

  constructor(
    readonly host: KvChannelHost,
    call: v1.Call,
    readonly channel: ServerChannel,
    readonly deadlineMs: number,
  ) {
    this.#id = call.id;
    this.kind = kindFromWire(call);
    this.key = call.key;
    this.record = call.record;
    this.options = optionsFromWire(call, this.kind);
    this.fresh = call.fresh;
  }

  onAnswer(answer: NodeAnswer): void {
    this.meter?.answered(this, answer);
    if (answer === SUCCEEDED) return this.host.succeeded(this.channel, this.#id);
    const wire: OutgoingAnswer = { id: this.#id };
    if (answer.code !== undefined) {
      wire.code = codeToWire(answer.code);
      wire.outcome = outcomeToWire(answer.outcome);
      wire.message = answer.message;
    }
    if (answer.record !== undefined) wire.record = answer.record;
    // `shadow` is the header of the newer record that superseded a put.
    if (answer.shadow !== undefined) wire.header = answer.shadow;
    if (answer.receipt !== undefined) wire.receipt = receiptToWire(answer.receipt);
    if (answer.result !== undefined) wire.result = answer.result;
    if (answer.version !== undefined) wire.version = answer.version;
    if (answer.lockAgeMs !== undefined) wire.lockAgeMs = answer.lockAgeMs;
    this.host.reply(this.channel, wire);
  }

  cancel(): void {
    this.host.options.backend.cancel(this);
  }
}
