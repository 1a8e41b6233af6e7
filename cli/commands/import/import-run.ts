// The main loop of `kvctl import`. It reads records, converts them to puts and passes those to an
// `ImportPump`, which sends them concurrently. It periodically saves the resume point, a checkpoint
// from which an interrupted import continues.

import { formatCount } from '../../output/format.js';
import { BrokenInput, IMPORTING_AGAIN } from '../../input/broken-input.js';
import { refusal, type CommandFailure } from '../../output/failure.js';
import { entryOf, type ImportPlan } from './import-entry.js';
import type { ImportProgress } from './import-progress.js';
import { ImportPump, type PumpOptions, type PutTarget } from './import-pump.js';
import { openRecords, type SourceOptions } from '../../input/record-source.js';
import { openInput, type Input } from '../../input/input.js';
import { isSkipped } from './leased-keys.js';
import { note } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import type { RecordBatches } from '../../input/record-assembler.js';
import { UnusedFields } from './unused-fields.js';
import { interrupted, interruption } from '../../process/interruption.js';

export interface ImportSettings extends Pick<PumpOptions, 'concurrency' | 'giveUpMs'> {
  readonly source: SourceOptions;
}

const SAVE_EVERY_MS = 2_000;
const PROGRESS_EVERY_MS = 200;
/**
 * How many records the import may run ahead of the first unfinished one. This bounds memory use,
 * and the number of records that are stored again after an interruption.
 */
const LONGEST_LEAD = 16_384;

/**
 * Stores the records of `input`, starting at the resume point. If an error or a signal stops the
 * import, it waits for the puts in flight and saves the resume point before it throws.
 */
export async function runImport(
  kv: PutTarget,
  input: Input,
  plan: ImportPlan,
  settings: ImportSettings,
  importProgress: ImportProgress,
): Promise<void> {
  let progress: Progress | undefined;
  const tell = (text: string) => (progress ?? { note }).note(text);
  const pump = new ImportPump(kv, {
    ...settings,
    onDone: (index, wasSkipped) =>
      wasSkipped ? importProgress.recordSkipped(index) : importProgress.recordStored(index),
    onRejected: (index, error) => importProgress.recordRejected(index, error.message),
    onExpired: (index) => importProgress.recordExpired(index),
    onTrouble: (error) =>
      tell(
        error === undefined
          ? 'Puts succeed again.'
          : `Puts fail and are retried: ${error.message} [${error.code}]`,
      ),
    onFailure: (_error, index) => {
      if (!signal.aborted)
        tell(`Stopping, because record ${formatCount(index + 1)} could not be stored.`);
      // Close the input, because the loop that reads it may be waiting for more data.
      input.chunks.destroy();
    },
  });
  using stopped = interruption('once');
  const { signal } = stopped;
  signal.addEventListener('abort', () => {
    tell(`${signal.reason}: waiting for the puts in flight`);
    pump.stop();
    input.chunks.destroy();
  });
  let isWarned = false;
  const save = () => {
    try {
      importProgress.save();
    } catch (error) {
      // The import can continue, but after an interruption it would start from the beginning.
      const warning = 'warning: the progress cannot be saved, and an interruption would lose it';
      if (!isWarned) tell(`${warning}: ${(error as Error).message}`);
      isWarned = true;
    }
  };
  const saving = setInterval(save, SAVE_EVERY_MS);
  const show = () => progress?.update(importProgress.byte, importProgress.records);
  const showing = setInterval(show, PROGRESS_EVERY_MS);
  try {
    const { batches, hasPlaces } = await openRecords(input, settings.source, tell);
    progress = new Progress({
      verb: 'imported',
      items: 'records',
      total: hasPlaces ? input.stats?.size : undefined,
      startDone: importProgress.byte,
      startItems: importProgress.records,
    });
    await pumpRecords(batches, pump, plan, importProgress, (text) => tell(`warning: ${text}`));
    await pump.drain();
    importProgress.finish();
  } catch (error) {
    // The records before a malformed part of the input are valid, so their puts are retried as
    // usual.
    if (!(error instanceof BrokenInput)) pump.stop();
    const failure = await pump.drain().catch((putFailure: unknown) => putFailure);
    // Once the input is corrected it is a different file, for which no resume point is valid.
    if (error instanceof BrokenInput) importProgress.finish();
    else save();
    if (!signal.aborted) throw failure ?? error;
    throw interrupted(`${signal.reason} after ${formatCount(importProgress.records)} records`);
  } finally {
    clearInterval(saving);
    clearInterval(showing);
    progress?.stop();
  }
}

/**
 * Reads ahead in a file until it has seen the fields that `--ttl-field` and `--expires-field` name,
 * so that a misspelled name fails before anything is stored. A pipe cannot be read twice, so there
 * the error comes at the end of the import.
 */
export async function checkExpiryFields(
  { path, stats }: Input,
  plan: ImportPlan,
  source: SourceOptions,
): Promise<void> {
  const unused = new UnusedFields(plan);
  if (stats === undefined || unused.hasSeenExpiryFields) return;
  const input = openInput(path, '');
  let hasRecords = false;
  try {
    const { batches } = await openRecords(input, source, () => {});
    for await (const records of batches) {
      for (const record of records) if ('value' in record) unused.see(record.value);
      if (unused.hasSeenExpiryFields) return;
      hasRecords ||= records.length > 0;
    }
  } finally {
    input.chunks.destroy();
  }
  if (hasRecords) unused.end();
}

/** Passes each record to the pump, except for those that earlier runs have finished. */
async function pumpRecords(
  batches: RecordBatches,
  pump: ImportPump,
  plan: ImportPlan,
  importProgress: ImportProgress,
  warn: (text: string) => void,
): Promise<void> {
  const unused = new UnusedFields(plan);
  const { resumedAfter, byte: resumedByte } = importProgress;
  let index = 0;
  for await (const records of batches) {
    for (const record of records) {
      const { line, endByte } = record;
      const isLeased = 'value' in record && record.isLeased === true;
      if (isLeased) importProgress.leased++;
      if ('value' in record)
        for (const text of unused.see(record.value)) warn(`${text}. ${IMPORTING_AGAIN}`);
      if (index < resumedAfter) {
        // An earlier release may have split the same file into different records.
        if (++index === resumedAfter && endByte !== resumedByte) throw doesNotFit(resumedAfter);
        continue;
      }
      while (index - importProgress.records >= LONGEST_LEAD) await pump.ended();
      const text = 'json' in record ? record.json : record.text;
      importProgress.begin(index, { line, endByte, text });
      const entry = entryOf(plan, record);
      if (entry.ok && isSkipped(plan.leases, isLeased)) {
        importProgress.recordSkipped(index);
      } else if (entry.ok) {
        importProgress.duplicates.see(entry.key, line);
        const offer = () => pump.offer(index, entry.key, entry.value, entry.expiry);
        for (let room = offer(); room !== undefined; room = offer()) await room;
      } else {
        importProgress.recordRejected(index, entry.reason);
      }
      index++;
    }
  }
  if (index > 0) for (const text of unused.end()) warn(text);
}

function doesNotFit(records: number): CommandFailure {
  return refusal(
    'RESUME_REFUSED',
    `record ${formatCount(records)} does not end where the resume file says`,
    `Start from the beginning with --restart. ${IMPORTING_AGAIN}`,
  );
}
