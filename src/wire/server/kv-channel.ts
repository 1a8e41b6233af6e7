import { Cancellation } from '../../core/cancellation.js';
import type { KvError } from '../../core/errors.js';
import { DEFAULT_TIMEOUT_MS, MAX_TIMEOUT_MS } from '../../core/limits.js';
import {
  SUCCESS_RESPONSE,
  type CallKind,
  type CallOptions,
  type NodeResponse,
  type Welcome,
} from '../../io/messages/link.js';
import type { CancellableCall, ChannelHost, CallSource } from '../channel/channel-host.js';
import { kindFromWire, optionsFromWire } from '../messages/call-options.js';
import { receiptToWire, requireAtMost, welcomeToWire } from '../messages/codec.js';
import { createResponse, type OutgoingResponse } from '../messages/frame-writer.js';
import { checkHello } from '../messages/handshake.js';
import type { ResponseMeter, KvBackend, KvOperation } from '../../io/messages/kv-backend.js';
import type { LinkFaults } from '../links/link-faults.js';
import { v1 } from '../messages/messages.js';
import { decodePageRequest, buildNodePageBody } from '../messages/range-codec.js';
import { codeToWire, outcomeToWire } from '../messages/status.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { buildErrorResponse, ChannelResponder } from './channel-responder.js';

export interface KvChannelOptions extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly backend: KvBackend;
  /** Returns the node's current description of itself and its cluster, for the handshake. */
  readonly welcome: () => Welcome;
  /** The version of the package. */
  readonly release: string;
  /** The injected network faults, which drop or delay responses. */
  readonly faults: LinkFaults;
}

/**
 * Executes the calls that SDK clients send over their channels. It decodes each call, passes it to
 * the coordinator, and encodes the response.
 */
export class KvChannelHost extends ChannelResponder implements ChannelHost {
  readonly nodeId: string;

  constructor(readonly options: KvChannelOptions) {
    super(options);
    this.nodeId = options.welcome().nodeId;
  }

  /** Handles the client's handshake. Returns the response, or the error that ends the channel. */
  greet(hello: v1.Hello): v1.Welcome.$Properties | KvError {
    const welcome = this.options.welcome();
    return checkHello(hello, this.nodeId, welcome) ?? welcomeToWire(welcome, this.options.release);
  }

  /** Starts a call. Returns a handle to cancel it, or undefined if it has already completed. */
  start(call: v1.Call, channel: CallSource): CancellableCall | undefined {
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
        this.respond(channel, { id: call.id, body: this.#encodePong() });
        return undefined;
      default:
        this.refuseKind(channel, call);
        return undefined;
    }
  }

  #startOperation(call: v1.Call, channel: CallSource): CancellableCall | undefined {
    let operation: ChannelOperation;
    try {
      operation = new ChannelOperation(this, call, channel, this.#computeDeadline(call));
    } catch (error) {
      this.refuse(channel, call, error);
      return undefined;
    }
    this.options.backend.execute(operation);
    return operation;
  }

  /** Starts reading one page of a scan, a watch (`CALL_CHANGES`) or a snapshot (`CALL_HOLD`). */
  #startPage(call: v1.Call, channel: CallSource): CancellableCall {
    const signal = new Cancellation();
    // If `#readPage` sets `outlivesResponse`, `cancel` is called even after the response was sent.
    const handle = { cancel: () => signal.abort(), outlivesResponse: false };
    this.respondAsync(channel, call, this.#readPage(call, signal, handle));
    return handle;
  }

  async #readPage(
    call: v1.Call,
    signal: Cancellation,
    handle: { outlivesResponse: boolean },
  ): Promise<OutgoingResponse> {
    const { backend, clock } = this.options;
    const deadlineMs = this.#computeDeadline(call);
    const request = decodePageRequest(call);
    const page = await backend.page(request, deadlineMs, signal);
    if (page.kind !== 'page') return buildErrorResponse(call.id, page);
    if (request.kind === 'snapshot' && request.snapshotMs === 0) {
      // A `snapshotMs` of 0 asks for a new snapshot, so this call has created one. If the caller's
      // cancellation crosses the response, the caller never learns the snapshot's time and cannot
      // release it. So release it here. The step `let-go` releases a snapshot.
      const release = { ...request, step: 'let-go', snapshotMs: page.snapshotMs ?? 0 } as const;
      handle.outlivesResponse = true;
      signal.addEventListener('abort', () => {
        backend.page(release, clock.monotonicMs() + DEFAULT_TIMEOUT_MS).catch(() => {});
      });
    }
    return { id: call.id, body: buildNodePageBody(page) };
  }

  #encodePong(): Uint8Array {
    const { nodeId, wallMs, quarantined, placementVersion } = this.options.welcome();
    return v1.Pong.encode({ nodeId, wallMs, quarantined, placementVersion }).finish();
  }

  #computeDeadline(call: v1.Call): number {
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
  /** Set by a backend that forwards a copy of this operation, so that it can cancel the copy. */
  delegate: KvOperation | undefined;
  /** Set by a backend that records metrics. */
  meter: ResponseMeter | undefined;
  readonly #id: number;

  constructor(
    readonly host: KvChannelHost,
    call: v1.Call,
    readonly channel: CallSource,
    readonly deadlineMs: number,
  ) {
    this.#id = call.id;
    this.kind = kindFromWire(call);
    this.key = call.key;
    this.record = call.record;
    this.options = optionsFromWire(call, this.kind);
    this.fresh = call.fresh;
  }

  onResponse(response: NodeResponse): void {
    this.meter?.recordResponse(this, response);
    if (response === SUCCESS_RESPONSE) return this.host.respondSuccess(this.channel, this.#id);
    const wire = createResponse(this.#id);
    if (response.code !== undefined) {
      wire.code = codeToWire(response.code);
      wire.outcome = outcomeToWire(response.outcome);
      wire.message = response.message;
    }
    if (response.record !== undefined) wire.record = response.record;
    if (response.shadowingHeader !== undefined) wire.header = response.shadowingHeader;
    if (response.receipt !== undefined) wire.receipt = receiptToWire(response.receipt);
    if (response.result !== undefined) wire.result = response.result;
    if (response.version !== undefined) wire.version = response.version;
    if (response.lockAgeMs !== undefined) wire.lockAgeMs = response.lockAgeMs;
    this.host.respond(this.channel, wire);
  }

  cancel(): void {
    this.host.options.backend.cancel(this);
  }
}
