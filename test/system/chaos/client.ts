import { setTimeout as sleep } from 'node:timers/promises';
import { connectThrough } from '../../../src/client/connect-through.js';
import { formatVersion } from '../../../src/core/records/version.js';
import { systemClock } from '../../../src/io/ports/clock.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers } from '../../../src/io/ports/timers.js';
import { createGrpcLinker } from '../../../src/wire/links/node-link.js';
import { optionsOf, RecordedClient, tokenOf, type Ask } from '../../sim/clients/recorded-client.js';
import { clientIdentity } from './cluster.js';
import { witnessed } from './witnessed-link.js';

/** What a client last saw under a key. */
export interface Seen {
  /** Undefined: nothing. */
  readonly value: string | undefined;
  /** The version of its last change, where the client was told. */
  readonly changed: string | undefined;
}

/** An SDK connection to real nodes. It runs one operation at a time, and records each result. */
export class ChaosClient extends RecordedClient {
  readonly seen = new Map<string, Seen>();

  async connect(endpoints: readonly string[]): Promise<void> {
    const system = { clock: systemClock, timers: systemTimers, random: systemRandom };
    const identity = clientIdentity();
    const links = createGrpcLinker({ ...system, tls: identity && { identity } });
    const linker = witnessed(links, this.witness);
    this.kv = await connectThrough({ endpoints }, { ...system, linker });
  }

  think(meanMs: number): Promise<void> {
    return sleep(this.stream.exponential(meanMs));
  }

  /** A read that remembers what it saw. False: it failed. */
  async look(key: string, ask: Ask): Promise<boolean> {
    const draft = this.begin({ op: 'get', key, level: ask.level, zone: '' });
    await this.perform(draft, async () => {
      const entry = await this.connected().getEntry(key, optionsOf(ask));
      const value = entry === undefined ? undefined : tokenOf(entry.value);
      const changed = entry === undefined ? undefined : formatVersion(entry.version);
      this.seen.set(key, { value, changed });
      // The history uses the record's version. If a round wrote the value again, that is later than
      // its last change.
      return { status: 'ok', ...(value === undefined ? {} : { value }) };
    });
    return draft.ended?.status === 'ok';
  }

  async close(): Promise<void> {
    await this.kv?.close();
  }
}
