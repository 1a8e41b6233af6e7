import { CONSISTENCY_LEVELS, type Consistency, type Kv } from '../../../../src/index.js';
import { Arrivals, collect, find, keysUnder, type CallKinds, type CallKindSpec } from './kind.js';

const storeOne = (kv: Kv<string>, key: string) => kv.put(key, 'stored');
const storeRange = (kv: Kv<string>, key: string) =>
  kv.putMany(keysUnder(key, 5).map((each) => [each, 'stored']));

function putAndGetAt(consistency: Consistency): CallKinds {
  const zone = consistency.startsWith('LOCAL') ? 'z1' : undefined;
  const needsReplicas = consistency === 'TWO' || consistency === 'THREE';
  // A single node would reject every call at such a level.
  const viewOf = (kv: Kv<string>): Kv<string> =>
    needsReplicas && kv.cluster().members.length === 1 ? kv : kv.with({ consistency, zone });
  return {
    [`get at ${consistency}`]: {
      requests: 1,
      prepare: storeOne,
      open:
        ({ kv }) =>
        (key) =>
          viewOf(kv).get(key),
    },
    [`put at ${consistency}`]: {
      requests: 1,
      open:
        ({ kv, value }) =>
        (key) =>
          viewOf(kv).put(key, value),
    },
  };
}

const awaitWatchedPut: CallKindSpec['open'] = async ({ kv, defer }) => {
  const arrivals = new Arrivals();
  const copy = await kv.cached({ onChange: (_, value) => arrivals.report(Number(value)) });
  defer(() => copy.close());
  return async (key, index) => {
    await arrivals.after(index, () => kv.put(key, `${index}`));
    return copy.has(key) && copy.get(key);
  };
};

/** Gets and puts at each level. */
export const SINGLE_REQUEST_KINDS: CallKinds = Object.fromEntries(
  CONSISTENCY_LEVELS.flatMap((level) => Object.entries(putAndGetAt(level))),
);

/** Other calls on keys, batches, ranges, sessions, watches and health checks. */
export const KEY_KINDS: CallKinds = {
  ...Object.fromEntries(CONSISTENCY_LEVELS.flatMap((level) => Object.entries(putAndGetAt(level)))),
  'put with a TTL, and touch': {
    requests: 3,
    open:
      ({ kv, value }) =>
      async (key) => {
        await kv.put(key, value, { ttlMs: 600_000 });
        await kv.touch(key, { ttlMs: 900_000 });
      },
  },
  delete: {
    requests: 1,
    prepare: storeOne,
    open:
      ({ kv }) =>
      (key) =>
        kv.delete(key),
  },
  'getEntry and cas': {
    requests: 2,
    open:
      ({ kv, value }) =>
      async (key) => {
        const entry = await kv.getEntry(key);
        await kv.cas(key, { expect: entry ? { version: entry.version } : 'absent' }, value);
      },
  },
  'cas and outcome': {
    requests: 2,
    open:
      ({ kv, value }) =>
      async (key) => {
        const { requestId } = await kv.cas(key, { expect: 'absent' }, value);
        await kv.outcome(requestId);
      },
  },
  getMany: {
    requests: 10,
    prepare: storeRange,
    open:
      ({ kv }) =>
      (key) =>
        kv.getMany(keysUnder(key, 10)),
  },
  putMany: {
    requests: 10,
    open:
      ({ kv, value }) =>
      (key) =>
        kv.putMany(keysUnder(key, 10).map((each) => [each, value])),
  },
  batch: {
    requests: 30,
    open:
      ({ kv, value }) =>
      async (key) => {
        const results = await kv.batch(
          keysUnder(key, 10).flatMap(
            (each) =>
              [
                { type: 'put', key: each, value },
                { type: 'get', key: each },
                { type: 'delete', key: each },
              ] as const,
          ),
        );
        for (const result of results) if (!result.ok) throw result.error;
      },
  },
  scan: {
    requests: 2,
    prepare: storeRange,
    open:
      ({ kv }) =>
      (key) =>
        collect(kv.scan({ prefix: `${key}/` })),
  },
  'scan of several pages': {
    requests: 6,
    prepare: storeRange,
    open:
      ({ kv }) =>
      (key) =>
        collect(kv.scan({ prefix: `${key}/`, pageSize: 2, reverse: true })),
  },
  count: {
    requests: 2,
    prepare: storeRange,
    open:
      ({ kv }) =>
      (key) =>
        kv.count(`${key}/`),
  },
  deletePrefix: {
    requests: 8,
    needsOwnKey: true,
    prepare: storeRange,
    open:
      ({ kv }) =>
      (key) =>
        kv.deletePrefix(`${key}/`),
  },
  session: {
    requests: 4,
    open:
      ({ kv, value }) =>
      async (key) => {
        const session = kv.session();
        await session.put(key, value);
        await session.get(key);
        const resumed = kv.session(await session.token());
        await resumed.delete(key);
        await resumed.getEntry(key);
      },
  },
  'watch until resolved': {
    requests: 10,
    prepare: storeRange,
    open:
      ({ kv }) =>
      (key) =>
        find(kv.watch({ prefix: `${key}/` }), ({ type }) => type === 'resolved'),
  },
  'put that a cached copy receives': { requests: 2, needsOwnKey: true, open: awaitWatchedPut },
  ping: {
    requests: 3,
    open: ({ kv, defer }) => {
      const monitor = kv.monitor({ onLost() {} });
      defer(() => monitor.stop());
      return async (key) => [await kv.ping(), kv.cluster(), kv.preferenceOf(key)];
    },
  },
  'put with a codec': {
    requests: 1,
    open: ({ kv, value }) => {
      const numbered = kv.withCodec<[number, string]>({
        name: 'pair',
        encode: (pair) => Buffer.from(JSON.stringify(pair)),
        decode: (bytes) => JSON.parse(Buffer.from(bytes).toString()) as [number, string],
      });
      return (key, index) =>
        numbered.namespace('pairs/').with({ consistency: 'QUORUM' }).put(key, [index, value]);
    },
  },
};
