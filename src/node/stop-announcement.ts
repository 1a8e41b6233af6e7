import type { Clock } from '../io/ports/clock.js';
import type { Log } from '../io/ports/log.js';
import type { CancelTimer, Timers } from '../io/ports/timers.js';
import type { StopIntent } from '../wire/messages/reports.js';

/**
 * Announcements expire, so that a caller that crashed or never stopped the node does not block
 * others for long.
 */
export const STOP_INTENT_TTL_MS = 30_000;

/** Stands in for the reason for waiting, if the caller gives none. */
const UNSTATED_REASON = 'it is not safe yet';

/**
 * Stores the announcements with which `kvctl cluster prepare-stop` coordinates planned node stops:
 * whether this node is waiting to stop or is stopping (its *stop intent*, which is unrelated to
 * transactions), and which other members were cleared to stop.
 *
 * The node does not act on the announcements. It only reports them in its status, where other
 * `prepare-stop` callers read them. It also logs why a caller is waiting, because `prepare-stop`
 * often runs as a Kubernetes hook, whose output is hidden.
 */
export class StopAnnouncement {
  #intent: StopIntent = 'none';
  #expiresAtMs = 0;
  #waitReason = '';
  #cancelExpiry: CancelTimer | undefined;
  /** For each member that was cleared to stop, when that clearance expires. */
  readonly #peerExpiries = new Map<string, number>();

  constructor(
    private readonly clock: Pick<Clock, 'monotonicMs'>,
    private readonly timers: Timers,
    private readonly log: Log,
  ) {}

  get intent(): StopIntent {
    return this.clock.monotonicMs() < this.#expiresAtMs ? this.#intent : 'none';
  }

  /** Why the node cannot stop yet. Empty unless a caller is waiting. */
  get waitReason(): string {
    return this.#waitReason;
  }

  get stoppingPeers(): string[] {
    const nowMs = this.clock.monotonicMs();
    return [...this.#peerExpiries]
      .filter(([, expiresAtMs]) => nowMs < expiresAtMs)
      .map(([id]) => id);
  }

  /**
   * Records that another member was cleared to stop. This node must remember that, because the
   * member cannot report its own intent once it has stopped.
   */
  recordStoppingPeer(peerId: string): void {
    this.#peerExpiries.set(peerId, this.clock.monotonicMs() + STOP_INTENT_TTL_MS);
  }

  /** Sets or renews the intent, and returns the previous one. */
  setIntent(intent: StopIntent, waitReason = ''): StopIntent {
    const previous = this.intent;
    this.#intent = intent;
    this.#expiresAtMs = this.clock.monotonicMs() + STOP_INTENT_TTL_MS;
    this.#setWaitReason(waitReason || (intent === 'waiting' ? UNSTATED_REASON : ''), intent);
    return previous;
  }

  /** Cancels the timer at shutdown. It announces nothing. */
  stop(): void {
    this.#cancelExpiry?.();
  }

  /** Logs a changed reason, and clears it when the announcement expires. '' means not waiting. */
  #setWaitReason(reason: string, intent: StopIntent): void {
    this.#cancelExpiry?.();
    if (reason !== '')
      this.#cancelExpiry = this.timers.after(STOP_INTENT_TTL_MS, () =>
        this.#setWaitReason('', 'none'),
      );
    if (reason === this.#waitReason) return;
    this.#waitReason = reason;
    if (reason !== '')
      this.log.info(
        { event: 'stop.waiting' },
        `waiting to stop: ${reason}. If this lasts, run \`kvctl doctor\``,
      );
    else if (intent === 'stopping')
      this.log.info(
        { event: 'stop.claimed' },
        'no longer waiting to stop: the node is about to stop',
      );
    else
      this.log.info(
        { event: 'stop.abandoned' },
        'no longer waiting to stop: prepare-stop ended before it was safe',
      );
  }
}
