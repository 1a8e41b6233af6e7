import type { Kv } from '../../../src/client/api/types/kv.js';
import { KvError } from '../../../src/core/errors.js';
import { MAX_TTL_MS } from '../../../src/core/limits.js';
import { formatVersion, type Version } from '../../../src/core/records/version.js';
import type { Violation } from '../check/evidence.js';
import { checkLaterWrite, type WritePair } from '../check/later-writes.js';
import type { Stream } from '../world/seed.js';

const KEY = 'key';
const EARLIER = '1';
const LATER = '2';
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;

type Write = (kv: Kv<string>) => Promise<unknown>;
type LaterWrite = (kv: Kv<string>, key: string) => Promise<{ version: Version | undefined }>;

const putInCallback: Write = (kv) => kv.transaction((tx) => tx.put(KEY, EARLIER));

/** APIs with one writing request, whose outcome the caller can query. */
const SINGLE_WRITES: Record<string, Write> = {
  'LINEARIZABLE put': (kv) => kv.put(KEY, EARLIER, LINEARIZABLE),
  'LINEARIZABLE delete': (kv) => kv.delete(KEY, LINEARIZABLE),
  cas: (kv) => kv.cas(KEY, { expect: 'absent' }, EARLIER),
  atomic: (kv) => kv.atomic(KEY, () => EARLIER),
  'atomic of two keys': (kv) => kv.atomic([KEY, 'other'], () => [EARLIER, EARLIER]),
  counter: (kv) => kv.counter(KEY).add(1),
  commit: (kv) => kv.transaction().put('other', EARLIER).put(KEY, EARLIER).commit(),
  callback: putInCallback,
};

export const EARLIER_WRITES: Record<string, Write> = {
  ...SINGLE_WRITES,
  put: (kv) => kv.put(KEY, EARLIER),
  'put at ONE': (kv) => kv.put(KEY, EARLIER, { consistency: 'ONE' }),
  delete: (kv) => kv.delete(KEY),
  putMany: (kv) =>
    kv.putMany(
      [KEY, 'other'].map((key) => [key, EARLIER]),
      LINEARIZABLE,
    ),
  async batch(kv) {
    const [result] = await kv.batch([{ type: 'put', key: KEY, value: EARLIER }], LINEARIZABLE);
    if (result?.ok === false) throw result.error;
  },
  'resent put': (kv) =>
    kv
      .put(KEY, EARLIER, LINEARIZABLE)
      .catch(({ version }: KvError) =>
        kv.put(KEY, EARLIER, { ...LINEARIZABLE, version, timeoutMs: 1_000 }),
      ),
  'coalesced puts': (kv) => Promise.all([1, 2, 3].map(() => kv.put(KEY, EARLIER, LINEARIZABLE))),
  'shared additions': (kv) => Promise.all([1, 2, 3].map((n) => kv.counter(KEY).add(n))),
  'shared commit': (kv) => Promise.all([kv, kv, kv].map(putInCallback)),
  touch: (kv) => kv.put(KEY, EARLIER).then(() => kv.touch(KEY, { ttlMs: MAX_TTL_MS })),
  deletePrefix: (kv) => kv.put(KEY, EARLIER).then(() => kv.deletePrefix(KEY)),
  session: (kv) => kv.session().put(KEY, EARLIER, LINEARIZABLE),
  stream: (kv) => kv.stream('events').append([1, 2], { expected: 0, id: 'once' }),
  queue: (kv) => kv.queue('jobs').add(1, { id: 'once' }),
  // These end their lease, because a renewal would be a third write.
  lock: async (kv) => (await kv.lock(KEY, { waitMs: 0 })).release(),
  election: async (kv) => (await kv.election(KEY).campaign('me', { waitMs: 0 })).resign(),
  saga: (kv) =>
    kv
      .with({ timeoutMs: 1_000 })
      .saga('saga', [{ name: 'put', run: ({ tx }) => tx.put(KEY, EARLIER) }])
      .run('once', 1),
  mergingCounter: (kv) => kv.mergingCounter('counter').add(1),
  mergingMap: (kv) => kv.mergingMap('map').set('field', 1),
  mergingSet: (kv) => kv.mergingSet('set').add('member'),
};

const LATER_WRITES: Record<string, LaterWrite> = {
  put: (kv, key) => kv.put(key, LATER),
  delete: (kv, key) => kv.delete(key),
  session: (kv, key) => kv.session().put(key, LATER),
  'LINEARIZABLE put': (kv, key) => kv.put(key, LATER, LINEARIZABLE),
  'atomic of two keys': (kv, key) => kv.atomic([key, 'other'], () => [LATER, LATER]),
};

/** Writes through every API, and overwrites each success at once. */
export class WritePairs {
  readonly pairs: WritePair[] = [];
  #count = 0;

  async step(connection: Kv<string>, stream: Stream): Promise<void> {
    const index = this.#count++;
    // The prefix `lin/` tells the checker that Paxos rounds write these keys.
    const namespace = `lin/pair${index}/`;
    const kv = connection.namespace(namespace);
    const apis = Object.entries(EARLIER_WRITES);
    const [earlier, writeEarlier] = apis[index % apis.length] as [string, Write];
    const key = earlier === 'lock' || earlier === 'election' ? `${earlier}/${KEY}` : KEY;
    const [later, writeLater] = stream.pick(Object.entries(LATER_WRITES));
    // Short timeouts end inside the write, whose success only a query or a retry then reveals.
    const isPatient = Math.floor(index / apis.length) % 4 === 1;
    const timeoutMs = isPatient ? 1_000 : Math.ceil(2 ** stream.between(1, 4));
    try {
      await writeEarlier(kv.with({ timeoutMs })).catch(async (error: KvError) => {
        const requestId = earlier in SINGLE_WRITES ? error.requestId : undefined;
        if (!requestId || (await kv.outcome(requestId)).result !== 'applied') throw error;
      });
      const version = formatVersion((await writeLater(kv, key)).version as Version);
      const written = { key, version, ...(later === 'delete' ? {} : { value: LATER }) };
      const found = [];
      for await (const entry of kv.scan())
        found.push({
          key: entry.keyText,
          value: entry.value,
          version: formatVersion(entry.version),
        });
      this.pairs.push({ namespace, earlier, later, written, found });
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
    }
  }

  judge(): Violation[] {
    return this.pairs.flatMap(checkLaterWrite);
  }
}
