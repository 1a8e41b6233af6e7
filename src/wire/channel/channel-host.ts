// The interfaces between the server side of a channel and the node that it serves.

import type { ByteBudget } from '../../core/byte-budget.js';
import type { ErrorCode, KvError } from '../../core/errors.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import type { Incarnations } from '../../io/messages/peer.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import type { OutgoingResponse } from '../messages/frame-writer.js';
import type { v1 } from '../messages/messages.js';
import type { RefusalLog } from './refusal-log.js';

/**
 * Executes the calls that arrive on channels. There is one implementation for SDKs and one for
 * peers.
 */
export interface ChannelHost {
  /** The id of this node. */
  readonly nodeId: string;
  /** For channels between nodes: the state of this node that response frames report. */
  readonly sender?: SenderState;
  /**
   * Validates the client's handshake message. Returns the welcome, or the error that ends the
   * stream.
   */
  greet(hello: v1.Hello, channel: CallSource): v1.Welcome.$Properties | KvError;
  /**
   * Starts a call. The host must then call exactly one of `channel.respond` and
   * `channel.respondSuccess` with the call's id. Returns a handle if the call can be cancelled.
   *
   * The call's byte fields are views into its frame, so copy any that are retained. The message
   * object is reused after this method returns.
   */
  start(call: v1.Call, channel: CallSource): CancellableCall | undefined;
}

/** The channel on which a call arrived, as its host sees it. */
export interface CallSource {
  /** The id of the node at the other end, or empty for an SDK. */
  readonly peerNodeId: string;
  /**
   * The features of that node, if it lacks one of this node's. The host sets them in `greet`. They
   * belong to the channel, because a node's old and upgraded processes can each have one open.
   */
  olderPeerFeatures: readonly string[] | undefined;
  /**
   * Sends the response with the others of this event loop turn. Does nothing if the call has ended.
   */
  respond(response: OutgoingResponse): void;
  /** Responds to a call that succeeded without data. Such responses can share one message. */
  respondSuccess(id: number): void;
  /** For fault injection: drops the call without a response, as if the network had lost it. */
  simulateLoss(id: number): void;
  /** Logs that the client was refused. Repeats of the same refusal are not logged. */
  logRefusal(code: ErrorCode, message: string): void;
}

/** The state that a node reports in the response frames that it sends to other nodes. */
export interface SenderState {
  /** This object is replaced only when its contents change. */
  readonly incarnations: Incarnations;
  readonly commitCounter: number;
}

export interface CancellableCall {
  /**
   * Called when the caller has stopped waiting. A response may still follow, which the caller
   * ignores.
   */
  cancel(): void;
  /**
   * If true, `cancel` is also called for a cancellation that arrives after the response was sent.
   * The caller has then ignored the response, so the host can undo the call, for example by
   * releasing a new snapshot. A channel remembers only the last completed call with this flag.
   */
  readonly outlivesResponse?: boolean;
}

export interface ChannelPorts extends Pick<SystemPorts, 'clock' | 'timers' | 'log'> {
  /** The memory budget that all connections of the node share. */
  readonly budget: ByteBudget;
  /** The sizes of stored records, from which the memory that a read needs is estimated. */
  readonly sizes: RecordSizes;
  readonly refusals: RefusalLog;
  readonly maxMessageBytes: number;
}
