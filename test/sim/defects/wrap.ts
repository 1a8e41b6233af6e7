// Wrappers with which planted defects change single methods of a peer, store, coordinator or link.

import { decodeRecord, encodeRecord } from '../../../src/core/records/record.js';
import type { Version } from '../../../src/core/records/version.js';
import type { Coordinator, Operation } from '../../../src/coordinator/request.js';
import type { CallOptions, Link, Linker, NodeCall } from '../../../src/io/messages/link.js';
import type { ApplyResponse, ApplyCall, Peer } from '../../../src/io/messages/peer.js';
import type { Store, StoreBatch, StoreOpener } from '../../../src/io/ports/store.js';
import { ALL_RECORDS } from '../../../src/replica/store/layout.js';
import { CLOCK_BOUND_KEY } from '../../../src/replica/store/meta.js';

/** Wraps a peer, so that each response to `apply` passes through `alter`. */
export function withAlteredApplyResponses(
  peer: Peer,
  alter: (call: ApplyCall, answer: ApplyResponse) => ApplyResponse,
): Peer {
  return wrapPeer(peer, {
    apply: (call, slot) => {
      const onApplied = (_: number, answer: ApplyResponse): void =>
        call.onApplied(slot, alter(call, answer));
      peer.apply({ ...termsOf(call), onApplied }, 0);
    },
  });
}

/** The fields of a call, without its response callback. */
export function termsOf(call: ApplyCall): Omit<ApplyCall, 'onApplied'> {
  const { key, keyHash, record, source, horizon, guard, replacesUpTo } = call;
  const { deadlineMs, placementVersion, traceparent } = call;
  return {
    key,
    keyHash,
    record,
    source,
    horizon,
    guard,
    replacesUpTo,
    deadlineMs,
    placementVersion,
    traceparent,
  };
}

export function wrapPeer(peer: Peer, instead: Partial<Peer>): Peer {
  return {
    nodeId: peer.nodeId,
    get connected() {
      return peer.connected;
    },
    apply: (call, slot) => peer.apply(call, slot),
    read: (call, slot, part) => peer.read(call, slot, part),
    prepare: (call, slot) => peer.prepare(call, slot),
    scan: (request, deadlineMs) => peer.scan(request, deadlineMs),
    ping: (request, deadlineMs) => peer.ping(request, deadlineMs),
    callRpc: (kind, request, deadlineMs) => peer.callRpc(kind, request, deadlineMs),
    ...instead,
  };
}

export function wrapStore(
  opener: StoreOpener,
  wrap: (store: Store) => Partial<Store>,
): StoreOpener {
  return {
    hasSpaceToOpen: () => opener.hasSpaceToOpen(),
    verify: () => opener.verify(),
    acceptDamage: () => opener.acceptDamage(),
    setAside: (reason) => opener.setAside(reason),
    salvage: () => opener.salvage(),
    async open() {
      const store = await opener.open();
      return {
        get: (key) => store.get(key),
        getMany: (keys) => store.getMany(keys),
        batch: () => store.batch(),
        cursor: (range) => store.cursor(range),
        sizeBytes: () => store.sizeBytes(),
        view: (end) => store.view(end),
        compact: (from) => store.compact(from),
        close: () => store.close(),
        ...wrap(store),
      };
    },
  };
}

/** A batch whose commit, or puts, are done differently. */
export function wrapBatch(
  batch: StoreBatch,
  instead: {
    readonly put?: (key: Uint8Array, value: Uint8Array) => void;
    readonly commit?: StoreBatch['commit'];
  },
): StoreBatch {
  const wrapped: StoreBatch = {
    put(key, value) {
      if (instead.put === undefined) batch.put(key, value);
      else instead.put(key, value);
      return wrapped;
    },
    del(key) {
      batch.del(key);
      return wrapped;
    },
    get length() {
      return batch.length;
    },
    commit: instead.commit ?? ((options) => batch.commit(options)),
    discard: () => batch.discard(),
  };
  return wrapped;
}

export function isRecordKey(storeKey: Uint8Array): boolean {
  return storeKey[0] === ALL_RECORDS.gte[0];
}

export function nameOf(storeKey: Uint8Array): string {
  return Buffer.from(storeKey).toString('latin1');
}

/** The fields and options of a call that are to be replaced. */
type Changed<Call extends { readonly options: CallOptions }> = Partial<Omit<Call, 'options'>> & {
  readonly options?: Partial<CallOptions>;
};

/**
 * Replaces the fields that `change` returns in each operation, before the coordinator sees it.
 */
export function wrapCoordinator(
  coordinator: Coordinator,
  change: (operation: Operation) => Changed<Operation>,
): Coordinator {
  const others = new WeakMap<Operation, Operation>();
  return {
    ...coordinator,
    execute(operation) {
      const changed = change(operation);
      const other: Operation = {
        kind: operation.kind,
        key: operation.key,
        record: operation.record,
        deadlineMs: operation.deadlineMs,
        fresh: operation.fresh,
        onResponse: (answer) => operation.onResponse(answer),
        ...changed,
        options: { ...operation.options, ...changed.options },
      };
      others.set(operation, other);
      coordinator.execute(other);
    },
    cancel(operation) {
      coordinator.cancel(others.get(operation) ?? operation);
    },
  };
}

/** Passes each call of an SDK to `send` instead of its link. */
export function wrapLinker(linker: Linker, send: (call: NodeCall, link: Link) => void): Linker {
  return {
    open(endpoint, onState) {
      const link = linker.open(endpoint, onState);
      return {
        endpoint: link.endpoint,
        get welcome() {
          return link.welcome;
        },
        send: (call) => send(call, link),
        cancel: (call) => link.cancel(call),
        fetchPage: (request, signal) => link.fetchPage(request, signal),
        ping: (timeoutMs) => link.ping(timeoutMs),
        close: (graceMs) => link.close(graceMs),
      };
    },
  };
}

/** A copy of the call with some fields replaced. Answers go to the original. */
export function callLike(call: NodeCall, other: Changed<NodeCall>): NodeCall {
  return {
    kind: call.kind,
    key: call.key,
    record: call.record,
    fresh: call.fresh,
    timeoutMs: call.timeoutMs,
    onResponse: (answer) => call.onResponse(answer),
    ...other,
    options: { ...call.options, ...other.options },
  };
}

export function restamped(key: Uint8Array, record: Uint8Array, version: Version): Uint8Array {
  const fields = decodeRecord(record);
  if (fields === undefined) throw new Error('an SDK sent what is no record');
  return encodeRecord(key, { ...fields, version });
}

/** Hides the clock bound that a node has stored on its disk. */
export function withoutClockBound(opener: StoreOpener): StoreOpener {
  const bound = nameOf(CLOCK_BOUND_KEY);
  return wrapStore(opener, (store) => ({
    get: async (key) => (nameOf(key) === bound ? undefined : store.get(key)),
  }));
}
