import { LinkedList } from '../../../../core/linked-list.js';
import type { CancelTimer } from '../../../../io/ports/timers.js';
import type { Connection } from '../../../connection/connection.js';
import type { TaskGroup } from '../../task-group.js';

/**
 * After `more`, the stream gets another turn. After a failure, it gets one after a backoff, which
 * starts over if the turn had delivered events before (`failed-later`).
 */
export type TurnResult = 'done' | 'more' | 'failed' | 'failed-later';

/** Must not reject. `isRetry` means that the stream's previous turn has failed. */
type RunTurn = (stream: string, isRetry: boolean) => Promise<TurnResult>;

const FIRST_BACKOFF_MS = 200;
const MAX_BACKOFF_MS = 30_000;

/**
 * Gives turns to the streams that may have new events, in arrival order. A stream has one turn at
 * a time. Failing streams get at most half of the turns, however many and slow they are.
 */
export class Scheduler {
  /** Undefined before `start` and after `stop`. */
  #runTurn: RunTurn | undefined;
  /** The streams that wait for a turn, each with what to call when it leaves. */
  readonly #queue = new Map<string, (() => void) | undefined>();
  /** The streams that have a turn, and whether they have changed since it began. */
  readonly #running = new Map<string, boolean>();
  readonly #failing = new Map<string, { count: number; cancelBackoff: CancelTimer }>();
  /** The failing streams whose backoff has ended, and those of them that are queued or running. */
  readonly #dueRetries = new Set<string>();
  readonly #admittedRetries = new Set<string>();
  /** Each function ends the task of a running turn. */
  readonly #abandoners = new LinkedList<(result: TurnResult) => void>();

  constructor(
    private readonly connection: Connection,
    private readonly tasks: TaskGroup,
    private readonly concurrency: number,
  ) {}

  start(runTurn: RunTurn): void {
    this.#runTurn = runTurn;
  }

  /** Begins no further turn. */
  stop(): void {
    this.#runTurn = undefined;
    for (const onLeft of this.#queue.values()) onLeft?.();
    for (const { cancelBackoff } of this.#failing.values()) cancelBackoff();
    for (const streams of [this.#queue, this.#failing, this.#dueRetries, this.#admittedRetries])
      streams.clear();
  }

  /** After `stop`: ends the tasks of the running turns, so that nobody waits for a call that hangs. */
  abandonTurns(): void {
    for (const abandon of this.#abandoners.toArray()) abandon('done');
  }

  /** Makes sure that the stream gets a turn that begins later than this call. */
  schedule(stream: string): void {
    if (this.#runTurn === undefined || this.#failing.has(stream)) return;
    if (this.#running.has(stream)) this.#running.set(stream, true);
    else if (!this.#queue.has(stream)) this.#queue.set(stream, undefined);
    this.#startTurns();
  }

  /** Ends the backoff of a failing stream. */
  retryNow(stream: string): void {
    const failing = this.#failing.get(stream);
    if (failing === undefined) return;
    failing.count = 0;
    failing.cancelBackoff();
    if (!this.#admittedRetries.has(stream)) this.#dueRetries.add(stream);
    this.#startTurns();
  }

  /** Like `schedule`, and resolves when the stream is no longer queued. */
  async scheduleAndWait(stream: string): Promise<void> {
    this.schedule(stream);
    if (!this.#queue.has(stream)) return;
    this.#queue.get(stream)?.();
    await new Promise<void>((resolve) => void this.#queue.set(stream, resolve));
  }

  #startTurns(): void {
    const runTurn = this.#runTurn;
    if (runTurn === undefined) return;
    for (const stream of this.#dueRetries) {
      if (this.#admittedRetries.size >= Math.max(this.concurrency >> 1, 1)) break;
      this.#dueRetries.delete(stream);
      this.#admittedRetries.add(stream);
      this.#queue.set(stream, undefined);
    }
    for (const [stream, onLeft] of this.#queue) {
      if (this.#running.size >= this.concurrency) break;
      this.#queue.delete(stream);
      this.#running.set(stream, false);
      onLeft?.();
      const isRetry = this.#failing.has(stream);
      this.tasks.start(async () => {
        let abandon!: (result: TurnResult) => void;
        const abandoned = new Promise<TurnResult>((resolve) => (abandon = resolve));
        const removeAbandoner = this.#abandoners.add(abandon);
        const result = await Promise.race([runTurn(stream, isRetry), abandoned]);
        removeAbandoner();
        this.#endTurn(stream, result);
      });
    }
  }

  #endTurn(stream: string, result: TurnResult): void {
    const hasChanged = this.#running.get(stream) === true;
    const failureCount = this.#failing.get(stream)?.count;
    this.#running.delete(stream);
    this.#admittedRetries.delete(stream);
    this.#failing.delete(stream);
    if (result === 'failed') this.#backOff(stream, failureCount ?? 0);
    else if (result === 'failed-later') this.#backOff(stream, 0);
    // `schedule` has ignored the changes of a failing stream.
    else if (result === 'more' || hasChanged || failureCount !== undefined) this.schedule(stream);
    this.#startTurns();
  }

  #backOff(stream: string, earlierFailures: number): void {
    if (this.#runTurn === undefined) return;
    const { connection } = this;
    const boundMs = Math.min(FIRST_BACKOFF_MS * 2 ** earlierFailures, MAX_BACKOFF_MS);
    const cancelBackoff = connection.timers.after(connection.jitterMs(boundMs), () => {
      this.#dueRetries.add(stream);
      this.#startTurns();
    });
    this.#failing.set(stream, { count: earlierFailures + 1, cancelBackoff });
  }
}
