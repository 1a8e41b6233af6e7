// The last step of an anti-entropy comparison: given two replicas' key lists for the same segments,
// it finds the keys that differ and which side is newer. Each list comes with its replica's horizon
// (`committed`), up to which that replica has dropped its tombstones.

import { toLatin1 } from '../../core/bytes.js';
import { compareHorizons, isAtOrBelow } from '../../core/records/horizon.js';
import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { compareRecords, isDroppableTombstone } from '../../core/records/record.js';
import type { KeysResponse } from '../../io/messages/peer-rpcs.js';

/**
 * The keys of some segments on one replica. `headers[i]` is the header of the record of `keys[i]`.
 */
export type ListedKeys = Omit<KeysResponse, 'kind' | 'listed'>;

export interface KeyDifference {
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  /** The replica whose record is newer: the local one ('own') or its peer ('theirs'). */
  readonly winner: 'own' | 'theirs';
  /** The header of the newer record. */
  readonly header: Uint8Array;
  /** The header of the older record, or undefined if that replica has no record. */
  readonly olderHeader: Uint8Array | undefined;
  /**
   * Whether the other replica would reject the newer record, because it may be a deleted value. For
   * example, n1 has a record with version 5 and a horizon of 3. n2 has a horizon of 8, so n2 may
   * have dropped a tombstone with version 6. n2 rejects the record until n1's horizon has reached 8
   * too.
   */
  readonly wouldBeRejected: boolean;
}

export interface KeyDifferences {
  readonly keys: readonly KeyDifference[];
  /** Keys that one of the replicas cannot read. They are not compared until they are repaired. */
  readonly corrupt: readonly Uint8Array[];
}

/**
 * Compares two key lists for the same segments. A tombstone on one replica is not a difference if
 * the other replica has already dropped it.
 */
export function findKeyDifferences(
  own: ListedKeys,
  theirs: ListedKeys,
  keyGroups: boolean,
): KeyDifferences {
  const unreadable = new Map<string, Uint8Array>();
  for (const key of own.corrupt) unreadable.set(toLatin1(key), key);
  for (const key of theirs.corrupt) unreadable.set(toLatin1(key), key);

  const differences: KeyDifference[] = [];
  const addDifference = (
    key: Uint8Array,
    winner: 'own' | 'theirs',
    header: Uint8Array,
    olderHeader: Uint8Array | undefined,
  ): void => {
    const [newerSide, olderSide] = winner === 'own' ? [own, theirs] : [theirs, own];
    const belowHorizon = isAtOrBelow(header, olderSide.committed);
    // The side without a record has already dropped this tombstone, so the two agree.
    if (belowHorizon && olderHeader === undefined && isDroppableTombstone(header)) return;
    const wouldBeRejected =
      belowHorizon && compareHorizons(newerSide.committed, olderSide.committed) < 0;
    differences.push({
      key,
      keyHash: hashKey(key, keyGroups),
      winner,
      header,
      olderHeader,
      wouldBeRejected,
    });
  };

  const ownIndexByKey = new Map<string, number>();
  for (let i = 0; i < own.keys.length; i++)
    ownIndexByKey.set(toLatin1(own.keys[i] as Uint8Array), i);
  for (let i = 0; i < theirs.keys.length; i++) {
    const key = theirs.keys[i] as Uint8Array;
    const keyString = toLatin1(key);
    const ownIndex = ownIndexByKey.get(keyString);
    ownIndexByKey.delete(keyString);
    if (unreadable.has(keyString)) continue;
    const theirHeader = theirs.headers[i] as Uint8Array;
    if (ownIndex === undefined) {
      addDifference(key, 'theirs', theirHeader, undefined);
      continue;
    }
    const ownHeader = own.headers[ownIndex] as Uint8Array;
    const order = compareRecords(ownHeader, theirHeader);
    if (order > 0) addDifference(key, 'own', ownHeader, theirHeader);
    else if (order < 0) addDifference(key, 'theirs', theirHeader, ownHeader);
  }
  // The remaining keys exist only on the local replica.
  for (const [keyString, ownIndex] of ownIndexByKey) {
    if (unreadable.has(keyString)) continue;
    addDifference(
      own.keys[ownIndex] as Uint8Array,
      'own',
      own.headers[ownIndex] as Uint8Array,
      undefined,
    );
  }
  return { keys: differences, corrupt: [...unreadable.values()] };
}
