import type { ServerStream } from '../../../src/wire/channel/server-stream.js';
import { DeliveryWatch, type Sender } from '../check/delivery-watch.js';
import type { Kernel } from './kernel.js';
import type { SimProcess } from './process.js';
import type { Stream } from './seed.js';

/** The timing of a healthy network. */
export interface NetworkTempo {
  /** The mean delay of a message. Most of it is fixed for each pair of machines. */
  readonly delayMs: number;
  /** Arrival times are multiples of this, so that messages arrive together. 0 turns that off. */
  readonly grainMs: number;
  /** How likely a message is held up, for ten times as long as usual and more. */
  readonly tailChance: number;
  /** Shortens the wait before a broken connection is dialed again. */
  readonly maxBackoffMs?: number;
}

/** The interval at which a message is sent again across a cut. */
const RESEND_MS = 250;
/** How long a stalled stream waits: TCP's retransmission timeout, which doubles with each loss. */
const STALLS_MS = [200, 200, 200, 600, 1_400];

/** What accepts connections on a machine. */
export interface Listener {
  readonly process: SimProcess;
  readonly isListening: boolean;
  accept(path: string, stream: ServerStream, sender: Sender): void;
}

export interface OpenConnection {
  readonly processes: readonly SimProcess[];
  /**
   * Loses this share (0 to 1) of what is in transit. Each end notices after the rest has arrived.
   */
  break(lostShare: number): void;
}

/**
 * The machines, the links between them, and the faults of those links. A machine is a host index,
 * and a "way" is one direction of the link between two machines.
 */
export class Network {
  readonly kernel: Kernel;
  readonly stream: Stream;
  readonly connections = new Set<OpenConnection>();
  readonly deliveries = new DeliveryWatch();
  /** How often something has arrived at a process. */
  arrivals = 0;
  /** The latest arrival time of any message that was sent over a slowed link. */
  lastSlowArrivalMs = 0;
  /** How likely a single call or response is lost. */
  dropChance = 0;
  /**
   * How likely a single call or response is overtaken by later ones, beyond the tail of the tempo.
   */
  reorderChance = 0;
  /** How likely a chunk of a stream is cut short, and how likely it must be retransmitted. */
  splitChance = 0;
  stallChance = 0;
  /** The flow-control window of new streams. Default: those of the real client and server. */
  windowBytes: number | undefined;
  readonly #tempo: NetworkTempo;
  readonly #hosts: number;
  readonly #baseMs: Float64Array;
  /** How many times slower than usual a way is. */
  readonly #slowness: Float64Array;
  /** The delay that is added to each way. */
  readonly #addedMs: Float64Array;
  readonly #isCut: Uint8Array;
  readonly #listeners: (Listener | undefined)[] = [];

  constructor(kernel: Kernel, stream: Stream, hosts: number, tempo: NetworkTempo) {
    this.kernel = kernel;
    this.stream = stream;
    this.#hosts = hosts;
    this.#tempo = tempo;
    const ways = hosts * hosts;
    this.#baseMs = Float64Array.from({ length: ways }, () =>
      stream.between(tempo.delayMs / 2, tempo.delayMs),
    );
    this.#slowness = new Float64Array(ways).fill(1);
    this.#addedMs = new Float64Array(ways);
    this.#isCut = new Uint8Array(ways);
  }

  get maxBackoffMs(): number | undefined {
    return this.#tempo.maxBackoffMs;
  }

  /** From now on `listener` answers for its machine. */
  listen(listener: Listener): void {
    this.#listeners[listener.process.host] = listener;
  }

  /** Blocks all messages in this one direction. */
  cut(from: number, to: number): void {
    if (from !== to) this.#isCut[this.#way(from, to)] = 1;
  }

  uncut(from: number, to: number): void {
    this.#isCut[this.#way(from, to)] = 0;
  }

  isCut(from: number, to: number): boolean {
    return this.#isCut[this.#way(from, to)] === 1;
  }

  slowDown(from: number, to: number, slowness: number): void {
    this.#slowness[this.#way(from, to)] = slowness;
  }

  delay(from: number, to: number, addedMs: number): void {
    this.#addedMs[this.#way(from, to)] = addedMs;
  }

  /** Ends all network faults. */
  heal(): void {
    this.dropChance = this.reorderChance = this.splitChance = this.stallChance = 0;
    this.#slowness.fill(1);
    this.#addedMs.fill(0);
    this.#isCut.fill(0);
  }

  /** Breaks the connections of a dead process. */
  died(process: SimProcess): void {
    for (const connection of this.connections) {
      if (connection.processes.includes(process)) connection.break(process.lostInFlight ? 1 : 0);
    }
  }

  /** Breaks a random connection, as a middlebox might. Returns false if there is none. */
  reset(): boolean {
    if (this.connections.size === 0) return false;
    this.stream.pick([...this.connections]).break(this.stream.fraction());
    return true;
  }

  /**
   * After a round trip, calls `onAnswer` with the listener on `host`, or undefined if there is
   * none. While the listener is paused or the link is cut, retries until `isWanted` returns false.
   */
  dial(
    from: SimProcess,
    host: number,
    isWanted: () => boolean,
    onAnswer: (listener: Listener | undefined) => void,
  ): void {
    const answer = (): void => {
      if (!isWanted()) return;
      const listener = this.#listeners[host];
      if (this.isCut(from.host, host) || this.isCut(host, from.host) || listener?.process.paused)
        from.post(RESEND_MS, answer);
      else onAnswer(listener?.process.alive && listener.isListening ? listener : undefined);
    };
    from.post(this.delayMs(from.host, host) + this.delayMs(host, from.host), answer);
  }

  /** Carries one message outside any connection. It may be lost. */
  carry(from: SimProcess, to: SimProcess, arrive: () => void): void {
    if (!from.alive || this.drops()) return;
    this.deliver(from, to, this.delayMs(from.host, to.host), () => {
      if (!from.lostInFlight) arrive();
    });
  }

  /** Runs `arrive` after `delayMs`, or once a cut link is repaired, as retransmission would. */
  deliver(from: SimProcess, to: SimProcess, delayMs: number, arrive: () => void): void {
    to.post(delayMs, () => {
      if (this.isCut(from.host, to.host)) return this.deliver(from, to, RESEND_MS, arrive);
      this.arrivals++;
      arrive();
    });
  }

  /** Whether the next call or response is lost. */
  drops(): boolean {
    return this.stream.chance(this.dropChance);
  }

  /** How long the next call or response is held back while others pass. Mostly 0. */
  reorderMs(): number {
    const { tailChance, delayMs } = this.#tempo;
    return this.stream.chance(this.reorderChance + tailChance)
      ? this.stream.exponential(2 * delayMs)
      : 0;
  }

  /** How long the next chunk waits for its retransmission. Mostly 0. */
  stallMs(): number {
    return this.stream.chance(this.stallChance) ? this.stream.pick(STALLS_MS) : 0;
  }

  /** How long the next message takes. */
  delayMs(from: number, to: number): number {
    const way = this.#way(from, to);
    const baseMs = this.#baseMs[way] as number;
    const tail = this.stream.chance(this.#tempo.tailChance) ? 10 : 1;
    const delayMs =
      (baseMs + this.stream.exponential(baseMs / 4) * tail) * (this.#slowness[way] as number) +
      (this.#addedMs[way] as number);
    if (this.#slowness[way] !== 1)
      this.lastSlowArrivalMs = Math.max(this.lastSlowArrivalMs, this.kernel.nowMs + delayMs);
    const { grainMs } = this.#tempo;
    if (grainMs === 0) return delayMs;
    const arrivalMs = Math.ceil((this.kernel.nowMs + delayMs) / grainMs) * grainMs;
    return arrivalMs - this.kernel.nowMs;
  }

  #way(from: number, to: number): number {
    return from * this.#hosts + to;
  }
}
