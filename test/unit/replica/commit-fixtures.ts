// Builds records and key states for the tests of the group commit's parts, which run without a
// whole replica. Most of those tests use a single key.

import { expect } from 'vitest';
import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeRecord, type RecordFields } from '../../../src/core/records/record.js';
import { ZERO_VERSION, type Version } from '../../../src/core/records/version.js';
import { encodeIntent } from '../../../src/core/transactions/intents/intent.js';
import { silentLog } from '../../../src/io/ports/log.js';
import type { Store } from '../../../src/io/ports/store.js';
import { ChangeBuffer } from '../../../src/replica/commit/change-buffer.js';
import type { GroupKeyState } from '../../../src/replica/commit/group-key-state.js';
import { KnownRecords } from '../../../src/replica/commit/known-records.js';
import { Trees } from '../../../src/replica/merkle/trees.js';
import { CorruptKeys } from '../../../src/replica/store/corrupt-keys.js';
import { seededRandom } from '../../support/seeded-random.js';
import type { VirtualTime } from '../../support/virtual-time.js';
import { bytes } from './fixtures.js';
import { HorizonTable } from '../../../src/replica/store/horizon-table.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { StageTable } from '../../../src/replica/stages/stage-table.js';
import type { WriteRules } from '../../../src/replica/commit/record-group.js';

export const KEY = bytes('k');
export const KEY_HASH = hashKey(KEY, false);

/** Builds the version with this wall time. */
export const at = (wallMs: number): Version => ({ ...ZERO_VERSION, wallMs });

/** A record with a deduplication table counts as written by a Paxos round. */
export const PAXOS_FIELDS = { dedupTable: encodeDedupTable(ZERO_VERSION) };

/** The fields of a record with an intent to write this value, or to delete. */
export function intentFields(value: Uint8Array | undefined): Partial<RecordFields> {
  const intent = {
    decisionKey: KEY,
    attempt: '00',
    startedWallMs: 0,
    write: value ? ({ kind: 'put', value } as const) : ({ kind: 'delete' } as const),
  };
  return { ...PAXOS_FIELDS, intent: encodeIntent(intent, at(1)) };
}

export function recordAt(
  wallMs: number,
  fields: Partial<RecordFields> = {},
  key: Uint8Array = KEY,
): Uint8Array {
  return encodeRecord(key, { version: at(wallMs), tombstone: false, value: bytes('v'), ...fields });
}

/** Builds a key's state in a group: `stored` is on disk, and `winner` is about to replace it. */
export function keyStateOf(
  stored?: Uint8Array,
  winner?: Uint8Array,
  key: Uint8Array = KEY,
): GroupKeyState {
  const place = { key, keyHash: hashKey(key, false), next: undefined };
  return { ...place, stored, winner, failure: undefined };
}

/** Creates `KnownRecords` whose index is not loaded yet. One store read may take 1,000 bytes. */
export function createKnownRecords(
  store: Store,
  { clock }: VirtualTime,
  buffer = new ChangeBuffer({ clock, random: seededRandom(1) }),
) {
  const memory = { ...SMALL_MEMORY, storeReadBytes: 1_000, indexBytes: 50_000 };
  const ports = { clock, log: silentLog, random: seededRandom(1) };
  return new KnownRecords(
    store,
    false,
    ports,
    memory,
    new Trees(),
    new CorruptKeys(clock, 0),
    buffer,
  );
}

/** The rules of a replica that has no horizon, promise or stage, and gets no guarded accept. */
export function emptyWriteRules(): WriteRules {
  return {
    horizons: new HorizonTable(),
    promises: new PromisedBallots(false),
    stages: new StageTable(),
    checkGuard: () => expect.unreachable('no accept has a guard'),
    defer: () => expect.unreachable('no stage locks a key'),
  };
}
