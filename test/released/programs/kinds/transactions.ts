import { increment, keysUnder, type CallKinds, type CallKindSpec } from './kind.js';

function callbackWith(reads: number, writes: boolean): CallKindSpec {
  return {
    // Without a write, the reads are validated one by one instead of by a commit.
    requests: writes ? reads + 3 : 2 * reads,
    open:
      ({ kv, value }) =>
      (key) =>
        kv.transaction(async (tx) => {
          for (const each of keysUnder(key, reads)) await tx.get(each);
          if (writes) tx.put(`${key}/0`, value);
        }),
  };
}

/** Atomic updates, counters, conditional transactions and CRDTs. */
export const TRANSACTION_KINDS: CallKinds = {
  atomic: {
    requests: 2,
    open:
      ({ kv }) =>
      (key) =>
        kv.atomic(key, increment),
  },
  'atomic of two keys': {
    requests: 5,
    open:
      ({ kv }) =>
      (key) =>
        kv.atomic(keysUnder(key, 2), (values) => values.map(increment)),
  },
  'atomic with a shared commit': {
    requests: 5,
    open:
      ({ kv }) =>
      (key, index) =>
        kv.atomic([key, `order/${index}`], (values) => values.map(increment), {
          shareCommit: true,
        }),
  },
  counter: {
    requests: 2,
    open:
      ({ kv }) =>
      async (key) => {
        await kv.counter(key).add();
        await kv.counter(key).get();
      },
  },
  snapshot: {
    requests: 4,
    open:
      ({ kv }) =>
      (key) =>
        kv.snapshot(keysUnder(key, 4)),
  },
  'conditional transaction': {
    requests: 4,
    open:
      ({ kv, value }) =>
      async (key) => {
        const entry = await kv.getEntry(key);
        await kv.transaction().check(key, entry).put(key, value).delete(`${key}/draft`).commit();
      },
  },
  'conditional transaction with a job and an event': {
    requests: 8,
    open:
      ({ kv, value }) =>
      (key) =>
        kv
          .transaction()
          .add(kv.queue('outbox'), value)
          .append(kv.stream(key), [value])
          .in(kv.namespace('orders/'))
          .put(key, value)
          .commit(),
  },
  'merging counter': {
    requests: 4,
    open:
      ({ kv }) =>
      async (key) => {
        const counter = kv.mergingCounter(key);
        await counter.add();
        await counter.get();
      },
  },
  'merging set': {
    requests: 10,
    needsOwnKey: true,
    open:
      ({ kv }) =>
      async (key, index) => {
        const set = kv.mergingSet(key);
        await set.add(`${index}`);
        await set.has(`${index}`);
        await set.delete(`${index}`);
        await set.values();
      },
  },
  'merging map': {
    requests: 12,
    needsOwnKey: true,
    open:
      ({ kv, value }) =>
      async (key) => {
        const map = kv.mergingMap(key);
        await map.set('field', value);
        await map.get('field');
        await map.getAll('field');
        await map.entries();
        await map.delete('field');
      },
  },
};

export const CALLBACK_KINDS: CallKinds = {
  'callback transaction with 1 read': callbackWith(1, true),
  'callback transaction with 4 reads in turn': callbackWith(4, true),
  'callback transaction with 8 reads in turn': callbackWith(8, true),
  'callback transaction with 12 reads in turn': callbackWith(12, true),
  'read-only callback transaction with 4 reads in turn': callbackWith(4, false),
  'callback transaction with 30 reads in turn': callbackWith(30, true),
  'callback transaction with a job and an event': {
    requests: 10,
    open:
      ({ kv, value }) =>
      (key) =>
        kv.transaction(async (tx) => {
          await tx.getMany(keysUnder(key, 2));
          tx.in(kv.namespace('drafts/')).delete(key);
          tx.add(kv.queue('outbox'), value);
          tx.append(kv.stream(key), [value]);
        }),
  },
};
