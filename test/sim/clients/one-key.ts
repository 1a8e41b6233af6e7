import type { Kv } from '../../../src/client/api/types/kv.js';
import type { Entry } from '../../../src/client/api/types/options.js';
import { KvError } from '../../../src/core/errors.js';
import { formatVersion, parseVersion, type Version } from '../../../src/core/records/version.js';
import type { Violation } from '../check/evidence.js';
import { BASE, checkVersionOrder, type Sighting, type Versioned } from '../check/version-order.js';
import type { Stream } from '../world/seed.js';

/** The prefix `lin/` tells the checker that Paxos rounds write this key. */
const KEY = 'lin/one';

type Learned = Omit<Sighting, 'callMs' | 'returnMs'>;

/** The workload `one-key`: makes requests on one shared key, and records what each one saw. */
export class OneKey {
  readonly sightings: Sighting[] = [];
  #writes = 0;

  constructor(private readonly nowMs: () => number) {}

  /**
   * Makes a random request. A compare-and-set often follows a read at once, so that it can succeed.
   */
  async step(kv: Kv<string>, stream: Stream): Promise<void> {
    const choice = stream.fraction();
    if (choice < 0.5) await this.#note(() => this.#add(kv, 1 + stream.below(9)));
    else if (choice < 0.6) await this.#note(() => this.#put(kv));
    else {
      // With an outdated version, the compare-and-set fails, and acts as a read in mid-round.
      let seen: Learned | undefined = this.sightings.findLast(
        ({ version }) => version !== undefined,
      );
      if (choice < 0.8) seen = await this.#note(async () => readOf(await kv.getEntry(KEY)));
      for (let tries = 1 + stream.below(2); tries > 0 && seen?.version !== undefined; tries--) {
        const expected = { value: seen.value, version: seen.version };
        seen = await this.#note(() => this.#swap(kv, expected));
      }
    }
  }

  judge(): Violation[] {
    return checkVersionOrder(KEY, this.sightings);
  }

  async #add(kv: Kv<string>, delta: number): Promise<Learned> {
    return { op: 'add', value: await kv.counter(KEY).add(delta) };
  }

  async #put(kv: Kv<string>): Promise<Learned> {
    const value = BASE * ++this.#writes;
    const { version } = await kv.put(KEY, `${value}`);
    return { op: 'put', value, version: formatVersion(version) };
  }

  async #swap(kv: Kv<string>, replaced: Versioned): Promise<Learned> {
    const value = BASE * ++this.#writes;
    const expect = { version: parseVersion(replaced.version) as Version };
    const result = await kv.cas(KEY, { expect }, `${value}`);
    if (!result.swapped) return readOf(result.found);
    return { op: 'cas', value, version: formatVersion(result.version), replaced };
  }

  /** A request that fails has learned nothing. If it took effect, others may see its value. */
  async #note(request: () => Promise<Learned>): Promise<Learned | undefined> {
    const callMs = this.nowMs();
    try {
      const learned = await request();
      this.sightings.push({ ...learned, callMs, returnMs: this.nowMs() });
      return learned;
    } catch (error) {
      if (error instanceof KvError) return undefined;
      throw error;
    }
  }
}

function readOf(entry: Entry<string> | undefined): Learned {
  if (entry === undefined) return { op: 'read', value: 0 };
  return { op: 'read', value: Number(entry.value), version: formatVersion(entry.version) };
}
