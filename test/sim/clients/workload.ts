import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import type { Consistency } from '../../../src/core/quorums/consistency.js';
import type { SimClient } from './client.js';
import type { Ask } from './recorded-client.js';
import { LONGEST_REQUEST_MS, type Shape } from '../world/shape.js';
import { regionOf } from '../world/regions.js';
import type { Stream } from '../world/seed.js';

/** Makes a client's requests, for as long as `isRunning` returns true. */
export type Workload = (client: SimClient, shape: Shape, isRunning: () => boolean) => Promise<void>;

const PLAIN_LEVELS: readonly Consistency[] = ['ONE', 'TWO', 'THREE', 'QUORUM', 'ALL'];

/** Levels that the cluster can meet, with QUORUM as often as all others. */
function anyLevel(stream: Stream, shape: Shape): Consistency {
  if (stream.chance(0.5)) return 'QUORUM';
  const replicas = Math.min(shape.replication, shape.nodes);
  const possible = PLAIN_LEVELS.filter(
    (level) => !(level === 'TWO' && replicas < 2) && !(level === 'THREE' && replicas < 3),
  );
  return stream.pick(possible);
}

/** The largest value is enough to make a client hold back its next frames. */
function someLargeBytes(stream: Stream): number {
  return stream.chance(0.01) ? DEFAULT_LIMITS.maxValueBytes : stream.pick([4_000, 40_000, 70_000]);
}

/** Values are mostly small, sometimes larger than a few kilobytes. */
function someBytes(stream: Stream): number {
  return stream.chance(0.05) ? 4_000 : 16;
}

/** A timeout, from ample to far too short, to provoke retries and late answers. */
function someTimeoutMs(stream: Stream): number {
  return stream.pick([20, 100, 400, 1_000, 3_000, LONGEST_REQUEST_MS]);
}

function forever(step: (client: SimClient, shape: Shape) => Promise<unknown>): Workload {
  return async (client, shape, isRunning) => {
    while (isRunning()) {
      await client.think();
      await step(client, shape);
    }
  };
}

/** What each client last saw under a key, so that many of its compare-and-sets win. */
const SEEN = new WeakMap<SimClient, Map<string, string | undefined>>();

async function stepLinear(client: SimClient, key: string): Promise<void> {
  const { stream } = client;
  const ask: Ask = { level: 'LINEARIZABLE', timeoutMs: someTimeoutMs(stream) };
  const written = stream.chance(0.2) ? { ...ask, ttlMs: stream.pick([100, 500, 1_500]) } : ask;
  let seen = SEEN.get(client);
  if (seen === undefined) SEEN.set(client, (seen = new Map()));
  const choice = stream.fraction();
  if (choice < 0.4) seen.set(key, await client.cas(key, seen.get(key), written));
  else if (choice < 0.6) {
    const isDelete = stream.chance(0.25);
    await client.putLinear(key, isDelete, isDelete ? ask : written);
  } else seen.set(key, await client.getValue(key, ask));
}

export const WORKLOADS = {
  /** Reads and writes of QUORUM on all keys: what most users do. */
  quorum: forever((client, { keys }) => {
    const key = client.stream.pick(keys);
    const ask: Ask = { level: 'QUORUM', timeoutMs: someTimeoutMs(client.stream) };
    return client.stream.chance(0.5)
      ? client.put(key, ask, someBytes(client.stream))
      : client.get(key, ask);
  }),

  /** Several large reads and writes at once, which compete for the memory of a channel. */
  'large-values': forever(async (client, { keys }) => {
    const { stream } = client;
    const ask: Ask = { level: 'QUORUM', timeoutMs: someTimeoutMs(stream) };
    const use = (key: string): Promise<unknown> =>
      stream.chance(0.4) ? client.put(key, ask, someLargeBytes(stream)) : client.get(key, ask);
    await Promise.all(stream.shuffled(keys).slice(0, 4).map(use));
    await client.pause(stream.exponential(200));
  }),

  /** Reads, writes and deletes at every level. */
  levels: forever((client, shape) => {
    const key = client.stream.pick(shape.keys);
    const ask: Ask = {
      level: anyLevel(client.stream, shape),
      timeoutMs: someTimeoutMs(client.stream),
    };
    const choice = client.stream.fraction();
    if (choice < 0.4) return client.put(key, ask, someBytes(client.stream));
    return choice < 0.5 ? client.delete(key, ask) : client.get(key, ask);
  }),

  /** Many reads and writes of the very same key. */
  hot: forever((client, { keys }) => {
    const ask: Ask = { level: 'QUORUM', timeoutMs: someTimeoutMs(client.stream) };
    const key = keys[0] as string;
    return client.stream.chance(0.4) ? client.put(key, ask) : client.get(key, ask);
  }),

  deletes: forever((client, { keys }) => {
    const key = client.stream.pick(keys);
    const ask: Ask = { level: 'QUORUM', timeoutMs: someTimeoutMs(client.stream) };
    const choice = client.stream.fraction();
    if (choice < 0.3) return client.put(key, ask);
    return choice < 0.6 ? client.delete(key, ask) : client.get(key, ask);
  }),

  scans: forever((client, shape) => {
    const { stream } = client;
    const level = anyLevel(stream, shape);
    if (stream.chance(0.3)) return client.put(stream.pick(shape.keys), { level: 'QUORUM' });
    const [gte, lt] = [stream.pick(shape.keys), stream.pick(shape.keys)].sort() as [string, string];
    const whole = stream.chance(0.5);
    return client.scan(
      whole ? 'key/' : gte,
      whole ? 'key0' : `${lt}0`,
      stream.chance(0.3),
      stream.pick([1, 3, 100]),
      { level, timeoutMs: someTimeoutMs(stream) },
    );
  }),

  batches: forever((client, shape) => {
    const { stream } = client;
    const keys = stream.shuffled(shape.keys).slice(0, 1 + stream.below(8));
    return client.batch(
      keys.map((key) => ({ op: stream.pick(['get', 'put', 'put', 'delete'] as const), key })),
      { level: anyLevel(stream, shape), timeoutMs: someTimeoutMs(stream) },
    );
  }),

  /**
   * Writes with and without a TTL. The TTLs are short, so values are read before and after expiry.
   */
  expiring: forever((client, { keys }) => {
    const { stream } = client;
    const key = stream.pick(keys);
    const ask: Ask = { level: 'QUORUM', timeoutMs: someTimeoutMs(stream) };
    const choice = stream.fraction();
    if (choice < 0.25) {
      return client.put(key, { ...ask, ttlMs: stream.pick([1, 100, 500, 1_500, 4_000]) });
    }
    if (choice < 0.4) return client.put(key, ask);
    return choice < 0.85 ? client.get(key, ask) : client.scan('key/', 'key0', false, 100, ask);
  }),

  /** Uses `minVersion` at weak levels, so that it never reads below what it has read or written. */
  sessions: async (client, shape, isRunning) => {
    const { stream } = client;
    const seen = new Map<string, string>();
    while (isRunning()) {
      await client.think();
      const key = stream.pick(shape.keys);
      const ask: Ask = { level: stream.pick(['ONE', 'QUORUM']), timeoutMs: someTimeoutMs(stream) };
      const least = seen.get(key) ?? '';
      const version = stream.chance(0.4)
        ? await client.put(key, ask)
        : await client.get(key, ask, least === '' ? undefined : least);
      if (version !== undefined && version > least) seen.set(key, version);
    }
  },

  /** Writes that nodes stamp. */
  unstamped: forever((client, { keys }) => {
    const { stream } = client;
    const key = stream.pick(keys);
    const ask: Ask = { level: stream.pick(['ONE', 'QUORUM']), timeoutMs: someTimeoutMs(stream) };
    return stream.chance(0.6)
      ? client.putUnstamped(key, stream.chance(0.2), ask)
      : client.get(key, ask);
  }),

  /** Writes with stamps of their own, often older than what is there already. */
  late: forever((client, { keys }) => {
    const { stream } = client;
    const key = stream.pick(keys);
    const ask: Ask = { level: stream.pick(['ONE', 'QUORUM']), timeoutMs: someTimeoutMs(stream) };
    return stream.chance(0.6)
      ? client.putLate(key, stream.exponential(300), ask)
      : client.get(key, { ...ask, level: 'QUORUM' });
  }),

  /** Reads and writes at the local levels, or at QUORUM if some zone may lack a replica. */
  zones: forever((client, shape) => {
    const { stream } = client;
    const zones = new Set(shape.members.map(({ zone }) => zone));
    const everywhere = Math.min(shape.replication, shape.nodes) >= zones.size;
    const zone = stream.pick([...zones]);
    const level = everywhere ? stream.pick(['LOCAL_ONE', 'LOCAL_QUORUM'] as const) : 'QUORUM';
    const ask: Ask = {
      level,
      ...(everywhere ? { zone } : {}),
      timeoutMs: someTimeoutMs(stream),
    };
    const key = stream.pick(shape.keys);
    return stream.chance(0.5) ? client.put(key, ask) : client.get(key, ask);
  }),

  /** Puts, deletes, gets and scans at the local levels, in the region of the client. */
  regional: forever((client, shape) => {
    const { stream } = client;
    const ask: Ask = {
      level: stream.chance(0.8) ? 'LOCAL_QUORUM' : 'LOCAL_ONE',
      zone: regionOf(shape, client.process.host),
      timeoutMs: someTimeoutMs(stream),
    };
    const key = stream.pick(shape.keys);
    const choice = stream.fraction();
    if (choice < 0.3) return client.put(key, ask);
    if (choice < 0.4) return client.delete(key, ask);
    return choice < 0.9 ? client.get(key, ask) : client.scan('key/', 'key0', false, 100, ask);
  }),

  /** Reads and writes at ONE, which are only eventually consistent. */
  ones: forever((client, { keys }) => {
    const key = client.stream.pick(keys);
    const ask: Ask = { level: 'ONE', timeoutMs: someTimeoutMs(client.stream) };
    return client.stream.chance(0.4) ? client.put(key, ask) : client.get(key, ask);
  }),

  /** LINEARIZABLE gets, puts, deletes and compare-and-sets, on keys that get no plain writes. */
  linear: forever((client, { roundKeys }) => {
    const key = client.stream.pick(roundKeys.filter((one) => one.startsWith('lin/')));
    return stepLinear(client, key);
  }),

  /** Like `linear`, but mixed with plain requests on the same keys. */
  mixed: forever((client, { roundKeys }) => {
    const { stream } = client;
    const key = stream.pick(roundKeys.filter((one) => one.startsWith('mix/')));
    if (stream.chance(0.6)) return stepLinear(client, key);
    const level = stream.pick(['ONE', 'QUORUM', 'QUORUM', 'ALL'] as const);
    const ask: Ask = { level, timeoutMs: someTimeoutMs(stream) };
    const choice = stream.fraction();
    if (choice < 0.5) return client.put(key, ask);
    return choice < 0.7 ? client.delete(key, ask) : client.get(key, ask);
  }),

  /** Repeated QUORUM reads of a key that LINEARIZABLE workloads write. */
  observers: async (client, { roundKeys }, isRunning) => {
    const { stream } = client;
    while (isRunning()) {
      await client.think();
      const key = stream.pick(roundKeys);
      const ask: Ask = { level: 'QUORUM', timeoutMs: someTimeoutMs(stream) };
      for (let left = stream.below(10); left > 0 && isRunning(); left--) {
        if (stream.chance(0.8)) await client.get(key, ask);
        else await client.scan(key, `${key}~`, false, 10, ask);
      }
    }
  },

  /** Several concurrent additions to one counter. */
  counters: forever(async (client) => {
    const { stream } = client;
    const adding = Array.from({ length: 1 + stream.below(4) }, () =>
      client.add(1 + stream.below(9), stream.chance(0.2), someTimeoutMs(stream)),
    );
    await Promise.all(adding);
  }),

  /**
   * Additions, reads, puts and compare-and-sets by version, several at once, so they share rounds.
   */
  'one-key': forever(async (client) => {
    const { stream } = client;
    const length = 1 + stream.below(4);
    await Promise.all(Array.from({ length }, () => client.useOneKey(someTimeoutMs(stream))));
  }),

  /** Gets, puts and deletes of one key at all levels, none of which awaits the one before. */
  pipelines: forever(async (client) => {
    const { stream } = client;
    const calls: Promise<void>[] = [];
    for (let left = 2 + stream.below(8); left > 0; left--) {
      calls.push(client.useOwnKey(stream.pick([400, 3_000, LONGEST_REQUEST_MS])));
      if (stream.chance(0.3)) await client.pause(stream.exponential(2));
    }
    await Promise.all(calls);
  }),

  /** A write through any API, and then another one that must replace it. */
  'write-pairs': forever((client) => client.writePair()),

  /** Writes at less than a majority, among requests that change nothing. */
  'weak-writes': forever((client) => client.writeWeakly()),

  /** Takes and releases one shared lock. Sometimes the client dies while it holds the lock. */
  locks: async (client, _shape, isRunning) => {
    const { stream } = client;
    while (isRunning()) {
      await client.think();
      const lock = await client.lock(stream.pick([100, 500, 2_000]), stream.pick([0, 100, 3_000]));
      if (lock === undefined) continue;
      await client.pause(stream.exponential(300));
      if (stream.chance(0.2) && isRunning()) client.die();
      else await lock.release().catch(() => undefined);
    }
  },

  /** Cancels its requests, which may or may not take effect. */
  impatient: forever((client, { keys }) => {
    const { stream } = client;
    const key = stream.pick(keys);
    const abort = new AbortController();
    client.process.post(stream.exponential(8), () => abort.abort());
    const ask: Ask = { level: 'QUORUM', signal: abort.signal };
    return stream.chance(0.6) ? client.put(key, ask) : client.get(key, ask);
  }),

  /** Transactions, snapshots and LINEARIZABLE requests, on keys that others leave alone. */
  transfers: forever((client) => client.transfer(false)),

  /** Like `transfers`, but mixed with plain writes. */
  'mixed-transfers': forever((client) => client.transfer(true)),
} as const satisfies Record<string, Workload>;

export type WorkloadName = keyof typeof WORKLOADS;

/** Seeds draw from this list, so adding a workload here would change the run of every seed. */
export const COMMON_WORKLOADS = (Object.keys(WORKLOADS) as WorkloadName[]).filter(
  (name) =>
    ![
      'locks',
      'counters',
      'one-key',
      'pipelines',
      'write-pairs',
      'weak-writes',
      'regional',
      'large-values',
    ].includes(name) && !name.endsWith('transfers'),
);

/** What a run without a defect draws from. Two of ten clients make transactions. */
export const ORDINARY_WORKLOADS: readonly WorkloadName[] = [
  ...COMMON_WORKLOADS,
  'transfers',
  'transfers',
  'mixed-transfers',
  'mixed-transfers',
];

export const TRANSACTION_WORKLOADS: readonly WorkloadName[] = ['transfers', 'mixed-transfers'];
