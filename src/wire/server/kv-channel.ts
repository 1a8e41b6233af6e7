import { Cancellation } from '../../core/cancellation.js';
import { invalidArgument, type KvError } from '../../core/errors.js';
import { DEFAULT_TIMEOUT_MS, MAX_TIMEOUT_MS } from '../../core/limits.js';
import {
  SUCCEEDED,
  type CallKind,
  type CallOptions,
  type NodeAnswer,
  type NodeFailure,
  type Welcome,
} from '../../io/messages/link.js';
import type { CancellableCall, ChannelHost, ServerChannel } from '../channel/channel-server.js';
import { kindFromWire, optionsFromWire } from '../messages/call-options.js';
import { receiptToWire, welcomeToWire } from '../messages/codec.js';
import type { OutgoingAnswer } from '../channel/frame-writer.js';
import { checkHello } from '../messages/greeting.js';
import type { AnswerMeter, KvBackend, KvOperation } from './kv-backend.js';
import type { LinkFaults } from '../links/link-faults.js';
import { v1 } from '../messages/messages.js';
import { decodePageRequest, nodePageBody } from '../messages/range-codec.js';
import { codeToWire, outcomeToWire, toKvError } from '../messages/status.js';
import { type SystemPorts } from '../../io/ports/system-ports.js';

export interface KvChannelOptions extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly backend: KvBackend;
  /** The node's present description of itself and its cluster. */
  readonly welcome: () => Welcome;
  readonly release: string;
  readonly faults: LinkFaults;
}

/** Serves the SDK's channels. Every call becomes an operation of the coordinator. */
export class KvChannelHost implements ChannelHost {
  readonly nodeId: string;

  constructor(readonly options: KvChannelOptions) {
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
      case v1.CallKind.CALL_UNSPECIFIED:
      case v1.CallKind.CALL_APPLY:
      case v1.CallKind.CALL_COPY:
      case v1.CallKind.CALL_READ:
      case v1.CallKind.CALL_READ_HEADER:
      case v1.CallKind.CALL_REPLICA_SCAN:
      case v1.CallKind.CALL_ASK:
      case v1.CallKind.CALL_PREPARE:
      case v1.CallKind.CALL_ACCEPT:
      default:
        this.reply(channel, unknownKind(call));
        return undefined;
    }
  }

  /** Sends an answer, after the injected delay if there is one. */
  reply(channel: ServerChannel, answer: OutgoingAnswer): void {
    const { delayMs } = this.options.faults;
    if (delayMs === 0) channel.answer(answer);
    else this.options.timers.after(delayMs, () => channel.answer(answer));
  }

  /** As {@link reply}, for a call that succeeded without any data. */
  succeeded(channel: ServerChannel, id: number): void {
    if (this.options.faults.delayMs > 0) this.reply(channel, { id });
    else channel.succeeded(id);
  }

  #startOperation(call: v1.Call, channel: ServerChannel): CancellableCall | undefined {
    let operation: ChannelOperation;
    try {
      operation = new ChannelOperation(this, call, channel, this.#deadlineOf(call));
    } catch (error) {
      this.reply(channel, failedAnswer(call.id, toKvError(error)));
      return undefined;
    }
    this.options.backend.execute(operation);
    return operation;
  }

  #startPage(call: v1.Call, channel: ServerChannel): CancellableCall {
    const signal = new Cancellation();
    this.#page(call, signal)
      .catch((error: unknown) => failedAnswer(call.id, toKvError(error)))
      .then((answer) => this.reply(channel, answer))
      // Never reached. It only satisfies the rule that every promise is handled.
      .catch(() => {});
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
    const timeoutMs = call.timeoutMs === 0 ? DEFAULT_TIMEOUT_MS : call.timeoutMs;
    if (timeoutMs > MAX_TIMEOUT_MS) {
      throw invalidArgument('timeout_ms', `${timeoutMs}, the limit is ${MAX_TIMEOUT_MS}`);
    }
    return this.options.clock.monotonicMs() + timeoutMs;
  }
}

/**
 * A get, put or outcome of a channel. The same object is the coordinator's operation, so a request
 * needs no second one.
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

/** The answer to a kind of call that this release does not know or this channel does not take. */
export function unknownKind(call: v1.Call): OutgoingAnswer {
  const message = `kind: ${call.kind} is not a call that this channel takes`;
  return { id: call.id, code: codeToWire('NOT_SUPPORTED'), message };
}

export function failedAnswer(
  id: number,
  { code, outcome, message }: Pick<NodeFailure, 'code' | 'outcome' | 'message'>,
): OutgoingAnswer {
  return { id, code: codeToWire(code), outcome: outcomeToWire(outcome), message };
}
