import {
  ByteAccount,
  SMALL_BYTES,
  type ByteBudget,
  type ByteClaim,
} from '../../core/byte-budget.js';
import { invariant, isThorough } from '../../core/invariant.js';
import { SERVER_WINDOW_BYTES } from '../connection/grpc-options.js';

/**
 * When the calls, their request bytes or the unwritten response bytes reach their limit, the server
 * stops reading the channel. It resumes when all three have fallen to half.
 */
export const PAUSE_AT_CALLS = 8_192;
export const PAUSE_AT_BYTES = 32 * 1024 * 1024;
export const PAUSE_AT_UNWRITTEN_BYTES = 8 * 1024 * 1024;

/**
 * What a call is charged for depends on its state:
 *
 * - `received`: nothing.
 * - `waiting` for memory: its record, as buffer bytes.
 * - `running`: the memory that it needs, as work bytes.
 * - `completed`: its work bytes and its response, until the next *flush*, which packs the queued
 *   responses into frames.
 *
 * A call may skip states. It goes back only from `running` to `waiting`, if it is a read whose
 * response does not fit.
 */
export type CallState = 'received' | 'waiting' | 'running' | 'completed';

/** Whether the server reads the channel's stream. */
export type FlowState = 'reading' | 'paused';

/** One call in a {@link ChannelLedger}. Only the ledger changes it. */
export interface LedgerEntry {
  /** The size of the request's key, record and body. */
  readonly requestBytes: number;
  readonly recordBytes: number;
  state: CallState;
  workBytes: number;
  /** While the call waits for memory: the callback with which the budget starts it. */
  claim: ByteClaim | undefined;
}

export interface LedgerListener {
  onFlow(flow: FlowState): void;
  /** The budget has evicted the channel, which must now close its connection and the ledger. */
  onEvicted(reason: string): void;
}

/**
 * The memory accounting and flow control of one channel on a server. It does no I/O, and has no
 * clock. It charges two kinds of bytes to the `ByteBudget` that all connections of a node share.
 * *Work bytes* are held while a call runs, and other calls may wait for them. *Buffer bytes* hold
 * data in transit. If there are too many of those, the budget *evicts* (closes) a connection. Calls
 * and responses of up to `SMALL_BYTES` (1 KiB) never wait.
 *
 * Every change of the budget can synchronously start waiting calls or evict a channel, this one
 * included. So each method updates its own fields before it changes the budget.
 */
export class ChannelLedger {
  /** The memory of the calls that have started, and of their responses. */
  readonly #started: ByteAccount;
  /**
   * The received bytes of calls that have not started. Only starting a call frees these bytes, so
   * if they were in `#started`, a call could wait forever for memory that it holds itself.
   */
  readonly #incoming: ByteAccount;
  #flow: FlowState = 'reading';
  /** The amounts that `updateFlow` compares with the limits. */
  readonly #load = { calls: 0, requestBytes: 0, unwrittenBytes: 0, waitingWrites: 0 };
  /** The bytes of completed calls, which the next flush releases. */
  readonly #completed = { workBytes: 0, responseBytes: 0 };
  #partialFrameBytes = 0;

  constructor(
    private readonly budget: ByteBudget,
    private readonly listener: LedgerListener,
  ) {
    this.#started = new ByteAccount(budget, (reason) => listener.onEvicted(reason));
    this.#incoming = new ByteAccount(budget, (reason) => listener.onEvicted(reason));
  }

  get flow(): FlowState {
    return this.#flow;
  }

  /** The number of calls that have not completed. */
  get calls(): number {
    return this.#load.calls;
  }

  get unwrittenBytes(): number {
    return this.#load.unwrittenBytes;
  }

  /** The number of calls that have had to wait for memory. */
  get waits(): number {
    return this.#started.waits;
  }

  /**
   * Charges the bytes received so far of an incomplete frame. The budget evicts the connection that
   * has gone longest without releasing bytes, so the old charge is released instead of increased.
   */
  setPartialFrame(bytes: number): void {
    const oldBytes = this.#partialFrameBytes;
    this.#partialFrameBytes = bytes;
    this.#incoming.chargeBuffer(-oldBytes);
    this.#incoming.chargeBuffer(bytes);
  }

  receive(call: LedgerEntry): void {
    this.#load.calls++;
    this.#load.requestBytes += call.requestBytes;
  }

  canRun(workBytes: number): boolean {
    return this.#started.hasCapacityFor(workBytes);
  }

  /** A large write cannot wait if the buffers are over half full and the whole budget is in use. */
  canWait(call: LedgerEntry): boolean {
    return !isLargeWrite(call) || !this.budget.isUnderPressure || this.budget.hasCapacity;
  }

  /** Whether a running call has reserved memory for its response already, or the response fits. */
  canKeep(call: LedgerEntry, responseBytes: number): boolean {
    return call.workBytes > 0 || this.#started.canKeep(responseBytes);
  }

  /** Queues a call that holds no work bytes. `onMemoryFree` must run or complete the call. */
  wait(call: LedgerEntry, onMemoryFree: ByteClaim): void {
    invariant(call.workBytes === 0, 'a call would wait for memory that it holds itself');
    call.state = 'waiting';
    call.claim = onMemoryFree;
    if (isLargeWrite(call)) this.#load.waitingWrites++;
    this.#incoming.chargeBuffer(call.recordBytes);
    this.#started.wait(onMemoryFree);
  }

  run(call: LedgerEntry, workBytes: number): void {
    call.state = 'running';
    call.workBytes = workBytes > SMALL_BYTES ? workBytes : 0;
    this.#endWait(call);
    this.#started.charge(call.workBytes);
  }

  /** Ends a call in any state. Its response, if there is one, must be part of the next flush. */
  complete(call: LedgerEntry, responseBytes: number): void {
    invariant(call.state !== 'completed', 'a call would release its memory twice');
    const chargedBytes = responseBytes > SMALL_BYTES ? responseBytes : 0;
    call.state = 'completed';
    this.#load.calls--;
    this.#load.requestBytes -= call.requestBytes;
    this.#completed.workBytes += call.workBytes;
    this.#completed.responseBytes += chargedBytes;
    this.#endWait(call);
    this.#started.chargeBuffer(chargedBytes);
  }

  /**
   * Releases the completed calls, after `writeFrames` has charged the frames that hold their
   * responses. In the other order, the memory would seem free in between.
   */
  flush(writeFrames: () => void): void {
    const { workBytes, responseBytes } = this.#completed;
    this.#completed.workBytes = this.#completed.responseBytes = 0;
    writeFrames();
    this.#started.chargeBuffer(-responseBytes);
    this.#started.charge(-workBytes);
  }

  /** Charges a response frame until {@link endWrite} reports that it has left this process. */
  startWrite(frameBytes: number): void {
    this.#load.unwrittenBytes += frameBytes;
    this.#started.chargeBuffer(frameBytes);
  }

  endWrite(frameBytes: number): void {
    this.#load.unwrittenBytes -= frameBytes;
    this.#started.chargeBuffer(-frameBytes);
  }

  /** Pauses at a `PAUSE_AT_*` limit or while a large write waits. Resumes at half the limits. */
  updateFlow(): void {
    // `isThorough` says whether expensive invariant checks are enabled.
    if (isThorough()) this.#assertBalanced();
    const { calls, requestBytes, unwrittenBytes, waitingWrites } = this.#load;
    const fullness = Math.max(
      calls / PAUSE_AT_CALLS,
      requestBytes / PAUSE_AT_BYTES,
      unwrittenBytes / PAUSE_AT_UNWRITTEN_BYTES,
      // A single waiting large write counts as full.
      waitingWrites,
    );
    if (this.#flow === 'reading' && fullness >= 1) this.#setFlow('paused');
    else if (this.#flow === 'paused' && fullness <= 0.5) this.#setFlow('reading');
  }

  /**
   * Releases everything. Afterwards no waiting call starts, nothing is charged, and `updateFlow`
   * must not be called.
   */
  close(): void {
    this.#started.close();
    this.#incoming.close();
  }

  /**
   * Checks `#load` for leaks. The budget would not reveal such a leak, but the channel would
   * eventually stay paused forever.
   */
  #assertBalanced(): void {
    const { calls, requestBytes, unwrittenBytes, waitingWrites } = this.#load;
    invariant(calls > 0 || requestBytes + waitingWrites === 0, 'a channel has load without calls');
    invariant(
      this.#started.bufferBytes === unwrittenBytes + this.#completed.responseBytes,
      'a channel is charged for other responses than it holds',
    );
  }

  #setFlow(flow: FlowState): void {
    this.#flow = flow;
    this.listener.onFlow(flow);
    // The client may still send one flow-control window of data to a paused stream.
    this.#incoming.chargeBuffer(flow === 'paused' ? SERVER_WINDOW_BYTES : -SERVER_WINDOW_BYTES);
  }

  #endWait(call: LedgerEntry): void {
    if (call.claim === undefined) return;
    this.#started.withdraw(call.claim);
    call.claim = undefined;
    if (isLargeWrite(call)) this.#load.waitingWrites--;
    this.#incoming.chargeBuffer(-call.recordBytes);
  }
}

function isLargeWrite(call: LedgerEntry): boolean {
  return call.recordBytes > SMALL_BYTES;
}
