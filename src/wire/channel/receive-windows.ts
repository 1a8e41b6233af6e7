import type { Http2Session } from 'node:http2';
import type { CancelTimer, Timers } from '../../io/ports/timers.js';
import { MAX_WINDOW_BYTES } from '../client/grpc-options.js';

/** HTTP/2 begins with 64 KiB, so a sender would have to wait in the middle of each large frame. */
const WIDE_BYTES = 1024 * 1024;
const REVIEW_MS = 250;
/** A window is sized for a gigabit a second. */
const BYTES_A_MS = 125_000;

interface WideWindow {
  bytes: number;
  /** Its share of the memory, by the last review. */
  mostBytes: number;
  receivedBytes: number;
  /** The shortest one since it became busy, because others include a queue. */
  roundTripMs?: number | undefined;
  isPinging: boolean;
}

/**
 * How much the other side of each channel may send before this node has read it.
 *
 * A link carries at most one window in a round trip: 17 MB/s with 1 MiB at 60 ms. But a channel that
 * waits for its budget still receives a window, so windows are memory. There are `wideChannels`
 * places of 1 MiB. Busy channels borrow the free ones, as far as their round trips need them.
 */
export class ReceiveWindows {
  readonly #wide = new Map<Http2Session, WideWindow>();
  readonly stop: CancelTimer;

  constructor(
    private readonly wideChannels: number,
    timers: Timers,
  ) {
    this.stop = timers.every(REVIEW_MS, () => this.#review());
  }

  /** Other nodes get a place in any case. */
  add(session: Http2Session | undefined, isPeer: boolean): void {
    // In Bun, which runs test stores, a server stalls at 64 KiB once its window was widened.
    if ('bun' in process.versions) return;
    // The client may have disconnected already.
    if (session === undefined || session.destroyed || this.#wide.has(session)) return;
    if (!isPeer && this.#wide.size >= this.wideChannels) return;
    this.#wide.set(session, {
      bytes: WIDE_BYTES,
      mostBytes: 0,
      receivedBytes: 0,
      isPinging: false,
    });
    session.once('close', () => this.#wide.delete(session));
    // Only the windows of streams bound the memory. That of the connection opens as bytes arrive.
    session.setLocalWindowSize(MAX_WINDOW_BYTES);
    session.settings({ initialWindowSize: WIDE_BYTES });
  }

  #review(): void {
    const busy = new Set<Http2Session>();
    for (const [session, window] of this.#wide) {
      const receivedBytes = session.destroyed ? 0 : session.socket.bytesRead;
      if (receivedBytes - window.receivedBytes >= WIDE_BYTES / 2) busy.add(session);
      else window.roundTripMs = undefined;
      window.receivedBytes = receivedBytes;
    }
    const share = Math.floor((this.wideChannels - this.#wide.size) / Math.max(busy.size, 1));
    for (const [session, window] of this.#wide) {
      window.mostBytes = Math.min((1 + share) * WIDE_BYTES, MAX_WINDOW_BYTES);
      resize(session, window);
      if (busy.has(session) && !window.isPinging) measure(session, window);
    }
  }
}

/** One ping at a time: Node.js allows ten, and grpc-js ends a connection that it cannot ping. */
function measure(session: Http2Session, window: WideWindow): void {
  window.isPinging = true;
  session.ping((error, roundTripMs) => {
    window.isPinging = false;
    if (error !== null) return;
    window.roundTripMs = Math.min(window.roundTripMs ?? Infinity, roundTripMs);
    resize(session, window);
  });
}

/** A new setting also changes the windows of open streams (RFC 9113, 6.9.2). */
function resize(session: Http2Session, window: WideWindow): void {
  const neededBytes = Math.ceil(((window.roundTripMs ?? 0) * BYTES_A_MS) / WIDE_BYTES) * WIDE_BYTES;
  const bytes = Math.max(Math.min(neededBytes, window.mostBytes), WIDE_BYTES);
  if (bytes === window.bytes || session.destroyed || session.pendingSettingsAck) return;
  window.bytes = bytes;
  session.settings({ initialWindowSize: bytes });
}
