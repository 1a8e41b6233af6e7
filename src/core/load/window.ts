import { WaitQueue, type SheddingQueue, type Waiter } from './wait-queue.js';

/** A call as a {@link Window} sees it. It holds its own state, so that it needs no second object. */
export interface Ticket extends Waiter {
  state: 'outside' | 'waiting' | 'running';
  readonly bytes: number;
  start(nowMs: number): void;
}

export interface WindowSize {
  readonly calls: number;
  readonly bytes: number;
}

/** Runs a fixed number of calls at a time. The others wait in a queue of the class `Queue`. */
export class Window {
  running = 0;
  #bytes = 0;
  /** Only while calls wait. So the next backlog is judged anew. */
  #queue: SheddingQueue<Ticket> | undefined;
  #isStarting = false;

  constructor(
    private readonly size: WindowSize,
    private readonly Queue: new (nowMs: number) => SheddingQueue<Ticket> = WaitQueue,
  ) {}

  get waiting(): number {
    return this.#queue?.size ?? 0;
  }

  enter(ticket: Ticket, nowMs: number): void {
    if (this.#queue === undefined && this.#hasRoom) return this.admit(ticket, nowMs);
    ticket.state = 'waiting';
    (this.#queue ??= new this.Queue(nowMs)).add(ticket);
  }

  /** Starts a call at once, even if the window is full. */
  admit(ticket: Ticket, nowMs: number): void {
    ticket.state = 'running';
    this.running++;
    this.#bytes += ticket.bytes;
    ticket.start(nowMs);
  }

  /** The call has ended or gives up its place, wherever it was. May be called again. */
  leave(ticket: Ticket, nowMs: number, wasServed = nowMs < ticket.deadlineMs): void {
    const { state } = ticket;
    ticket.state = 'outside';
    if (state === 'waiting') this.#queue?.delete(ticket);
    if (state !== 'running') return;
    this.running--;
    this.#bytes -= ticket.bytes;
    this.#queue?.countEnd(wasServed, nowMs);
    // A call may end as it starts, which leads here again. The outer loop then goes on.
    if (this.#queue !== undefined && !this.#isStarting) this.#startWaiting(this.#queue, nowMs);
  }

  get #hasRoom(): boolean {
    return this.running < this.size.calls && this.#bytes < this.size.bytes;
  }

  #startWaiting(queue: SheddingQueue<Ticket>, nowMs: number): void {
    this.#isStarting = true;
    for (;;) {
      queue.refuseLate(nowMs);
      const ticket = queue.first;
      if (ticket === undefined || !this.#hasRoom) break;
      queue.delete(ticket);
      this.admit(ticket, nowMs);
    }
    if (queue.size === 0) this.#queue = undefined;
    this.#isStarting = false;
  }
}

export class KeyWindows<K> {
  readonly #ofKey = new Map<K, Window>();

  constructor(private readonly size: WindowSize) {}

  enter(key: K, ticket: Ticket, nowMs: number): void {
    let window = this.#ofKey.get(key);
    if (window === undefined) this.#ofKey.set(key, (window = new Window(this.size)));
    window.enter(ticket, nowMs);
  }

  leave(key: K, ticket: Ticket, nowMs: number): void {
    this.#ofKey.get(key)?.leave(ticket, nowMs);
    // Looked up again: the calls that it has started may have ended, and others have come.
    const window = this.#ofKey.get(key);
    if (window?.running === 0 && window.waiting === 0) this.#ofKey.delete(key);
  }
}

/** The ticket of a call that has none of its own. */
export class Permit implements Ticket {
  state: Ticket['state'] = 'outside';
  readonly bytes = 0;
  /** Called when the call starts or is refused. */
  onDecided: (() => void) | undefined;

  constructor(
    readonly arrivedMs: number,
    readonly deadlineMs: number,
    readonly startedMs = arrivedMs,
  ) {}

  start(): void {
    this.onDecided?.();
  }

  refuse(): void {
    this.state = 'outside';
    this.onDecided?.();
  }
}
