// Checks that the write-ahead logs of a closed store still hold every acknowledged write. LevelDB
// replays whichever logs it finds, and reports no missing one.

import { readdir, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { hasLostAllLogs } from '../files/level-damage.js';
import { filterLogs, type NumberedFile } from '../files/level-files.js';
import { parseLog, readSequences } from '../files/level-log.js';
import { inspectManifest } from '../files/level-manifest.js';
import { findLogsToReplay } from './wal-links.js';

type Verdict = 'intact' | 'damaged';

/**
 * Returns 'damaged' if the logs have lost an acknowledged write. Changes no file. Rejects if the
 * file system reports an error.
 *
 * A loss of the newest writes, in whole batches, goes unnoticed as long as a usable log remains.
 * The files then look as they would after a crash or a failed write.
 */
export async function inspectLogs(folder: string): Promise<Verdict> {
  const names = await readdir(folder);
  if (hasLostAllLogs(names)) return 'damaged';
  const files = names.includes('CURRENT') ? await inspectManifest(folder) : 'unusable';
  // The manifest needs a log that is missing.
  if (files === 'lost log') return 'damaged';
  // Opening the store will report what is wrong with the manifest. Without it, the first sequence
  // number is unknown, so the first log may begin with any.
  if (files === 'unusable')
    return inspectInOrder(folder, filterLogs(names), /* lastSequence */ Infinity);
  return inspectInOrder(folder, await findLogsToReplay(folder, files), files.sequenceAtFlush);
}

/**
 * Checks the logs, oldest first. LevelDB gives each write a sequence number, and `lastSequence` is
 * the number after which the logs must continue.
 *
 * - Only the last nonempty log may be torn (end in an incomplete write), because LevelDB finishes a
 *   log before it starts the next.
 * - No sequence number may be skipped. Only a failed write skips numbers, and the store is reopened
 *   before any further write.
 */
async function inspectInOrder(
  folder: string,
  logs: readonly NumberedFile[],
  lastSequence: number,
): Promise<Verdict> {
  let nextSequence = lastSequence + 1;
  let isTorn = false;
  for (const { name } of logs) {
    const log = await readFile(join(folder, name));
    if (log.length === 0) continue;
    if (isTorn) return 'damaged';
    const batches = parseLog(log);
    let step = batches.next();
    for (; step.done !== true; step = batches.next()) {
      const { first, last } = readSequences(step.value);
      if (first > nextSequence) return 'damaged';
      nextSequence = last + 1;
    }
    // After its last batch, the generator returns the condition of the log.
    if (step.value === 'damaged') return 'damaged';
    isTorn = step.value === 'torn';
  }
  return 'intact';
}
