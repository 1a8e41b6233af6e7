// Opens a node's data folder at startup, and recovers if its LevelDB store is corrupt. The remedies
// are tried in order of increasing loss:
//
// 1. Correct single wrong bytes, which loses nothing (`openOrCorrect`).
// 2. Drop the corrupt blocks, and mark only their keys as damaged (`openOrDropBadBlocks`).
// 3. Move all files aside and start empty, to be rebuilt from the other nodes.
//
// If the operator passes `--trust-folder` (`trustFolder`), the node instead salvages whatever can
// still be read, and serves that.

import { KvError } from '../../core/errors.js';
import { formatRebuildAdvice } from '../../core/rebuild-advice.js';
import { hash32 } from '../../core/records/hash.js';
import { isIntact } from '../../core/records/record.js';
import type { Log } from '../../io/ports/log.js';
import { readCursorPages, StoreError, type Store, type StoreOpener } from '../../io/ports/store.js';
import { isPlausibleEntry } from './block-remains.js';
import {
  awaitsFirstRecord,
  restoreSalvagedMetadata,
  openDataFolder,
  type DataFolder,
  type FolderOptions,
} from './data-folder.js';
import { toStoreKvError } from '../failure.js';
import { planReplacements, type LossOptions } from './lost-entries.js';
import { ALL_HORIZONS, ALL_PROMISES, ALL_STAGES, userKeyOf } from '../store/layout.js';
import { unseal } from '../store/meta.js';
import { ReopeningStore } from '../store/reopening-store.js';

export interface DamageOptions extends LossOptions {
  /** Whether other nodes have copies of everything that this node stores. */
  readonly hasCopies: boolean;
  /** Returns the value that `--trust-folder` must have for this folder. */
  readonly issueTrustToken: () => string;
  readonly log: Log;
}

const ENTRIES_PER_READ = 16;

/**
 * Opens the folder like {@link openDataFolder}, even if its store is damaged.
 *
 * Remedy 3 would lose data if no other node has copies. In that case, this throws instead, until
 * the operator accepts the loss with `trustFolder`.
 */
export async function openOrReplaceFolder(
  opener: StoreOpener,
  options: DamageOptions,
): Promise<DataFolder> {
  const { hasCopies, trustFolder, identity, log } = options;
  const { nodeId } = identity;
  const needsOperator = !hasCopies && !trustFolder;
  try {
    // Any damage found here is thrown as a 'corrupt' error, for the `catch` to handle.
    if (needsOperator && (await opener.verify()) === 'damaged') {
      throw new StoreError('corrupt', 'its write-ahead log has lost writes');
    }
    // An earlier start may have moved the files aside (remedy 3). If the new store is still waiting
    // for its first record, those files are all that is left. Put them back, and salvage them.
    if (
      trustFolder &&
      opener.restoreSetAside &&
      (await awaitsFirstRecord(opener)) &&
      (await opener.restoreSetAside())
    )
      throw new StoreError('corrupt', 'the files that were set aside have been put back');
    // `trustFolder` skips remedies 1 and 2, because any damage leads to `salvage`.
    if (trustFolder) return await openDataFolder(opener, options);
    return await openOrDropBadBlocks(opener, options);
  } catch (error) {
    const failure = toStoreKvError(error, nodeId);
    const reason = describeDamage(failure);
    if (reason === undefined) throw failure;
    if (needsOperator) {
      const advice =
        'No other node has a copy of its data. Restore a copy of the folder, if there is one. ' +
        `If not, start the node once with --trust-folder ${options.issueTrustToken()}: it keeps all that can still be read, and the rest is lost.`;
      throw new KvError('STORE_FAILED', failure.message, { node: nodeId, cause: error, advice });
    }
    if (trustFolder) {
      log.warn(
        { event: 'disk.damaged', reason },
        'the data folder is damaged: keeping what can still be read',
      );
      return salvage(opener, options);
    }
    const place = await moveFilesAside(opener, reason, nodeId);
    log.warn(
      { event: 'disk.damaged', reason, place },
      `the data folder is damaged: its files have been moved to ${place}, and the node is rebuilt from the others`,
    );
  }
  // The damaged files have been moved aside, so this creates an empty store.
  return openDataFolder(opener, options);
}

/**
 * Applies remedy 1, and then remedy 2 if the store is still corrupt. Rethrows the error if it is
 * not corruption, or there are no bad blocks to drop.
 */
async function openOrDropBadBlocks(
  opener: StoreOpener,
  options: DamageOptions,
): Promise<DataFolder> {
  try {
    return await openOrCorrect(opener, options);
  } catch (error) {
    const reason = describeDamage(toStoreKvError(error, options.identity.nodeId));
    if (reason === undefined) throw error;
    // `planReplacements` decides what to store in place of the entries that the bad blocks held.
    const isRepaired = await opener
      .repairBlocks?.((damage) => planReplacements(damage, options))
      .catch((failure: StoreError) => {
        // `planReplacements` throws a KvError if the folder belongs to another cluster. The opener
        // wraps that in a StoreError, so unwrap it.
        throw failure.cause instanceof KvError ? failure.cause : failure;
      });
    if (!isRepaired) throw error;
    options.log.warn(
      { event: 'disk.damaged', reason },
      `the data folder is damaged (${reason}): its bad blocks have been discarded, and any records that may have been lost with them count as damaged; check the health of the disk`,
    );
    return openDataFolder(opener, options);
  }
}

/**
 * Opens the folder. If it is corrupt, corrects blocks that have one wrong byte, and tries again.
 */
async function openOrCorrect(opener: StoreOpener, options: DamageOptions): Promise<DataFolder> {
  try {
    return await openDataFolder(opener, options);
  } catch (error) {
    if (describeDamage(toStoreKvError(error, options.identity.nodeId)) === undefined) throw error;
    // `isPlausibleEntry` confirms a correction: a node could have written the resulting entry.
    const tables = (await opener.correctBlocks?.(isPlausibleEntry)) ?? [];
    if (tables.length === 0) throw error;
    for (const table of tables)
      options.log.warn(
        { event: 'disk.corrected', table },
        `a corrupt byte in table ${table} has been corrected without loss; check the health of the disk`,
      );
    return openDataFolder(opener, options);
  }
}

/** Returns a description of the corruption, or undefined if the error has another cause. */
function describeDamage({ cause }: KvError): string | undefined {
  return cause instanceof StoreError && cause.reason === 'corrupt' ? cause.message : undefined;
}

/** Moves the store's files to another directory, and returns its location. */
async function moveFilesAside(
  opener: StoreOpener,
  reason: string,
  nodeId: string,
): Promise<string> {
  try {
    return await opener.setAside(reason);
  } catch (error) {
    const { message } = toStoreKvError(error, nodeId);
    throw new KvError('STORE_FAILED', `the data folder is damaged (${reason}); ${message}`, {
      node: nodeId,
      cause: error,
      advice: `Free some space, so that it can keep the damaged files while it is rebuilt. Or, ${formatRebuildAdvice(nodeId)}.`,
    });
  }
}

/** Rebuilds the store from whatever can still be read, recreates lost metadata, and opens it. */
async function salvage(opener: StoreOpener, options: FolderOptions): Promise<DataFolder> {
  try {
    await opener.correctBlocks?.(isPlausibleEntry);
    await opener.salvage();
    const store = await ReopeningStore.open(opener);
    try {
      await restoreSalvagedMetadata(store, options);
      await dropDamagedProtocolState(store);
    } finally {
      await store.close();
    }
  } catch (error) {
    throw toStoreKvError(error, options.identity.nodeId);
  }
  return openDataFolder(opener, options);
}

/**
 * Deletes the promises, horizons and stages that fail their checksum, which would otherwise keep
 * the folder from opening.
 */
async function dropDamagedProtocolState(store: Store): Promise<void> {
  const checks = [
    [ALL_PROMISES, isSealed],
    [ALL_HORIZONS, isSealed],
    [ALL_STAGES, (key: Uint8Array, value: Uint8Array) => isIntact(hash32(userKeyOf(key)), value)],
  ] as const;
  const damaged: Uint8Array[] = [];
  for (const [range, isValid] of checks)
    for await (const entries of readCursorPages(store.cursor(range), ENTRIES_PER_READ))
      for (const [key, value] of entries) if (!isValid(key, value)) damaged.push(key);
  if (damaged.length === 0) return;
  const batch = store.batch();
  for (const key of damaged) batch.del(key);
  await batch.commit({ sync: true });
}

function isSealed(key: Uint8Array, value: Uint8Array): boolean {
  return unseal(key, value) !== undefined;
}
