import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { ANSWERED } from '../../core/paxos/dedup-table.js';
import { readVersion, type Version } from '../../core/records/version.js';
import {
  checkParts,
  decodeFound,
  encodeTransaction,
  type Part,
  type PartWrite,
} from '../../core/transactions/transaction.js';
import type { NodeAnswer } from '../../io/messages/link.js';
import { versionFromWire, versionToWire } from '../messages/codec.js';
import { entryToWire } from '../messages/entry-codec.js';
import { expectationFromWire } from '../messages/linear-replies.js';
import type { v1 } from '../messages/messages.js';
import type { Limits } from '../../core/limits.js';
import { sleep, type Timers } from '../../io/ports/timers.js';
import type { KvBackend } from './kv-backend.js';

/**
 * The pause before a retry, which lets the conflicting transaction that aborted this one finish.
 */
const PAUSE_MS = 5;

/**
 * Handles the unary gRPC method `Kv.Commit`, which commits a multi-key transaction. If the
 * transaction is aborted (the result `never`), it is retried under a new id, unless the caller
 * supplied its own request id.
 *
 * `execute` makes one attempt. It rejects once the deadline has passed, which ends the loop.
 */
export async function answerCommit(
  { items, requestId }: v1.CommitRequest,
  { backend, limits, timers }: { backend: KvBackend; limits: Limits; timers: Timers },
  execute: (first: Uint8Array, record: Uint8Array) => Promise<NodeAnswer>,
): Promise<v1.CommitResponse.$Properties> {
  const parts = items.map(partFromWire);
  let id = requestId ? versionFromWire(requestId, 'request_id') : await backend.stamp();
  const startedWallMs = id.wallMs;
  const bad = checkParts(parts, startedWallMs, limits);
  if (bad !== undefined) throw bad;
  for (;;) {
    const answer = await execute(
      (parts[0] as Part).key,
      encodeTransaction(id, { startedWallMs, parts }),
    );
    if (requestId || answer.result !== ANSWERED.never) return commitToReply(id, parts, answer);
    await sleep(timers, PAUSE_MS);
    id = await backend.stamp();
  }
}

/** Throws INVALID_ARGUMENT if the item is malformed. */
function partFromWire(item: v1.CommitItem.$Properties): Part {
  const { key, put, ttlMs, expect } = item;
  if (ttlMs && !put) throw invalidArgument('ttl_ms', 'is only for puts');
  let write: PartWrite | undefined;
  if (put) write = { kind: 'put', value: put, ttlMs: ttlMs || undefined };
  else if (item.delete) write = { kind: 'delete' };
  if (!write && !expect) throw invalidArgument('items', 'each needs expect, put or delete');
  return { key: key ?? NO_BYTES, expect: expectationFromWire(expect), write };
}

function commitToReply(
  id: Version,
  parts: readonly Part[],
  answer: NodeAnswer,
): v1.CommitResponse.$Properties {
  const requestId = versionToWire(id);
  if (answer.result === ANSWERED.never) {
    const advice = 'Send it again with another request_id, or with none.';
    throw new KvError('REFUSED', 'the transaction was aborted, and never takes effect', { advice });
  }
  if (answer.version)
    return { requestId, committed: true, version: versionToWire(readVersion(answer.version, 0)) };
  // Without a version, a condition has failed. Report a failing item's key and its current record.
  const found = decodeFound(answer.record);
  const at = found.findIndex((record) => record !== undefined);
  return { requestId, key: (parts[at] as Part).key, found: entryToWire(found[at]) };
}
