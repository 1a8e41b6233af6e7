import type { Kv } from '../../../src/client/api/types/kv.js';
import type { Entry } from '../../../src/client/api/types/options.js';
import { KvError } from '../../../src/core/errors.js';
import { formatVersion, parseVersion, type Version } from '../../../src/core/records/version.js';
import type { Violation } from '../check/evidence.js';
import { BASE, checkVersionOrder, type Sighting, type Versioned } from '../check/version-order.js';
import type { Stream } from '../world/seed.js';

/** Its prefix puts it among the keys that rounds write. */
const KEY = 'lin/one';

type Learned = Omit<Sighting, 'callMs' | 'returnMs'>;

/** Additions, reads, puts and compare-and-sets by version of one key, and what they learn. */
export class OneKey {
  readonly sightings: Sighting[] = [];
  #writes = 0;

  constructor(private readonly nowMs: () => number) {}

  /** A compare-and-set follows a read at once, so that it often meets what the read has seen. */
  async step(kv: Kv<string>, stream: Stream): Promise<void> {
    const choice = stream.fraction();
    if (choice < 0.5) await this.#note(() => this.#add(kv, 1 + stream.below(9)));
    else if (choice < 0.6) await this.#note(() => this.#put(kv));
    else {
      // A stale expectation loses, and so reads in the midst of a round.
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
