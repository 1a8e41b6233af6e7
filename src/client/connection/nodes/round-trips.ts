import { ROUND_TRIP_SAMPLES } from '../tuning.js';

/** The network distance to one node, from the round trips of handshakes and pings. */
export class RoundTrips {
  #samplesMs: readonly number[] = [];
  #minMs = 0;
  #isFar = false;

  /** The latest round-trip time. Undefined before the first measurement. */
  get lastMs(): number | undefined {
    return this.#samplesMs.at(-1);
  }

  /** The shortest of the last few round trips, or 0 before the first measurement. */
  get minMs(): number {
    return this.#minMs;
  }

  /** The result of the last {@link classify}. */
  get isFar(): boolean {
    return this.#isFar;
  }

  /** Replaces all samples with this one, when a link has opened. */
  restart(roundTripMs: number): void {
    this.#samplesMs = [];
    this.add(roundTripMs);
  }

  add(roundTripMs: number): void {
    this.#samplesMs = [...this.#samplesMs, roundTripMs].slice(-ROUND_TRIP_SAMPLES);
    this.#minMs = Math.min(...this.#samplesMs);
  }

  /**
   * Decides whether the node is farther away than `farMs`. Uses the shortest of the last few round
   * trips, because under load every node is occasionally slow. If one slow round trip counted, keys
   * would move to another coordinator and back, and the coordinators would lose the state that
   * speeds up a key's next Paxos round.
   */
  classify(farMs: number): void {
    this.#isFar = this.#minMs > farMs;
  }
}
