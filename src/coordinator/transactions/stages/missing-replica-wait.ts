import { RESTART_WAIT_MS } from '../../../core/maintenance-timing.js';
import type { Stage } from '../../../replica/stages/stage.js';
import type { CoordinatorContext } from '../../context.js';

const WARNINGS = {
  'stage.waiting':
    'a transaction may have been acknowledged, but its outcome depends on a replica that is missing; ' +
    `bring it back within ${RESTART_WAIT_MS / 1_000} s (see kvctl doctor)`,
  'stage.given-up':
    'a transaction is being aborted without a replica that did not return; ' +
    'if a disk lost its last write, it may have been acknowledged, so check its keys',
};

/**
 * Limits how long the recovery of one stage waits for a missing replica. A *recovery* runs Paxos
 * rounds on the transaction's decision, because the stage's release has not arrived. After a
 * failure, another recovery starts, and the wait continues across them.
 *
 * Suppose that n1 has the stage, n2 has restarted and lacks it, and n3 is down. n2's disk may have
 * lost its vote, so the transaction may have been acknowledged, and only n3 can tell. Rounds on the
 * decision therefore fail without n3. But the keys cannot stay locked forever, so after
 * `RESTART_WAIT_MS` a round may abort the transaction without n3.
 */
export class MissingReplicaWait {
  /** When the wait began. Undefined while the recovery is not waiting for a replica. */
  #startedAtMs: number | undefined;
  /** Whether a round has needed the missing replica since the latest recovery began. */
  #wasReplicaNeeded = false;
  #lastWarning: keyof typeof WARNINGS | undefined;

  constructor(
    private readonly context: Pick<CoordinatorContext, 'log'>,
    private readonly stage: Stage,
  ) {}

  onRecoveryStarted(): void {
    this.#wasReplicaNeeded = false;
  }

  /**
   * Records that a round has a majority, but needs the missing replica. Returns whether the wait is
   * over, so that the round may decide without that replica.
   */
  onReplicaNeeded(nowMs: number): boolean {
    this.#wasReplicaNeeded = true;
    this.#startedAtMs ??= nowMs;
    const isOver = nowMs - this.#startedAtMs >= RESTART_WAIT_MS;
    // The warning precedes the abort, so that no failure can leave an abort without a warning.
    if (isOver) this.#warnOnce('stage.given-up');
    return isOver;
  }

  /**
   * Warns once if the recovery has failed because of the missing replica. A failure for any other
   * reason, such as a lost majority, resets the wait.
   */
  onRecoveryFailed(): void {
    if (!this.#wasReplicaNeeded) this.#startedAtMs = undefined;
    else if (this.#lastWarning === undefined) this.#warnOnce('stage.waiting');
  }

  #warnOnce(event: keyof typeof WARNINGS): void {
    if (this.#lastWarning === event) return;
    this.#lastWarning = event;
    const keys = this.stage.writes.map(({ key }) => Buffer.from(key).toString());
    this.context.log.warn({ event, keys }, WARNINGS[event]);
  }
}
