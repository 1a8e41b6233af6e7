// The main loop of `kvctl import`. It reads records, converts them to puts and passes those to an
// `ImportPump`, which sends them concurrently. It periodically saves the resume point, a checkpoint
// from which an interrupted import continues.

import { formatCount } from '../../output/format.js';
import { UnreadableInputError, REIMPORT_WARNING } from '../../input/unreadable-input-error.js';
import { refusalError, type CommandFailure } from '../../output/failure.js';
import { toImportEntry, type ImportPlan } from './import-entry.js';
import type { ImportProgress } from './import-progress.js';
import { ImportPump, type PumpOptions, type PutTarget } from './import-pump.js';
import { openRecords, type SourceOptions } from '../../input/record-source.js';
import { openInput, type Input } from '../../input/input.js';
import { isSkippedByLeasePlan } from './leased-keys.js';
import { note } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import type { RecordBatches } from '../../input/record-assembler.js';
import { UnusedFields } from './unused-fields.js';
import { interruptedError, listenForInterrupt } from '../../process/interruption.js';

export interface ImportSettings extends Pick<PumpOptions, 'concurrency' | 'giveUpMs'> {
  readonly source: SourceOptions;
}

const SAVE_INTERVAL_MS = 2_000;
const PROGRESS_INTERVAL_MS = 200;
/**
 * How many records the import may run ahead of the first unfinished one. This bounds memory use,
 * and the number of records that are stored again after an interruption.
 */
const MAX_RECORDS_AHEAD = 16_384;

/**
 * Stores the records of `input`, starting at the resume point. If an error or a signal stops the
 * import, it waits for the puts in flight and saves the resume point before it throws.
 */
export async function runImport(
  target: PutTarget,
  input: Input,
  plan: ImportPlan,
  settings: ImportSettings,
  importProgress: ImportProgress,
): Promise<void> {
  let progressLine: Progress | undefined;
  // Prints through the progress line once that exists, so that the two do not garble each other.
  const notify = (text: string) => (progressLine ?? { note }).note(text);
  const pump = new ImportPump(target, {
    ...settings,
    onDone: (index, wasSkipped) =>
      wasSkipped ? importProgress.recordSkipped(index) : importProgress.recordStored(index),
    onRejected: (index, error) => importProgress.recordRejected(index, error.message),
    onExpired: (index) => importProgress.recordExpired(index),
    onRetryingChange: (error) =>
      notify(
        error === undefined
          ? 'Puts are succeeding again.'
          : `Puts are failing and being retried: ${error.message} [${error.code}]`,
      ),
    onFailure: (_error, index) => {
      if (!signal.aborted)
        notify(`Stopping, because record ${formatCount(index + 1)} could not be stored.`);
      // Close the input, because the loop that reads it may be waiting for more data.
      input.chunks.destroy();
    },
  });
  using stopped = listenForInterrupt('once');
  const { signal } = stopped;
  signal.addEventListener('abort', () => {
    notify(`${signal.reason}: waiting for the puts in flight`);
    pump.stop();
    input.chunks.destroy();
  });
  let hasWarnedOfSaveFailure = false;
  const save = () => {
    try {
      importProgress.save();
    } catch (error) {
      // The import can continue, but after an interruption it would start from the beginning.
      const warning = 'warning: the progress cannot be saved, and an interruption would lose it';
      if (!hasWarnedOfSaveFailure) notify(`${warning}: ${(error as Error).message}`);
      hasWarnedOfSaveFailure = true;
    }
  };
  const saveTimer = setInterval(save, SAVE_INTERVAL_MS);
  const show = () => progressLine?.update(importProgress.byte, importProgress.records);
  const progressTimer = setInterval(show, PROGRESS_INTERVAL_MS);
  try {
    const { batches, hasFileOffsets } = await openRecords(input, settings.source, notify);
    progressLine = new Progress({
      verb: 'imported',
      items: 'records',
      // The file size is a usable total only if the input is not converted from another encoding.
      total: hasFileOffsets ? input.stats?.size : undefined,
      startDone: importProgress.byte,
      startItems: importProgress.records,
    });
    await pumpRecords(batches, pump, plan, importProgress, (text) => notify(`warning: ${text}`));
    await pump.drain();
    importProgress.finish();
  } catch (error) {
    // The records before a malformed part of the input are valid, so their puts are retried as
    // usual.
    if (!(error instanceof UnreadableInputError)) pump.stop();
    // The error of a failed put, if any. It takes precedence, because a failed put closes the
    // input, which may be what caused `error`.
    const failure = await pump.drain().catch((putFailure: unknown) => putFailure);
    // Once the input is corrected it is a different file, for which no resume point is valid.
    // `finish` removes the resume point.
    if (error instanceof UnreadableInputError) importProgress.finish();
    else save();
    if (!signal.aborted) throw failure ?? error;
    throw interruptedError(`${signal.reason} after ${formatCount(importProgress.records)} records`);
  } finally {
    clearInterval(saveTimer);
    clearInterval(progressTimer);
    progressLine?.stop();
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
  // Tracks which fields the records have. `stats` is undefined for a pipe.
  const unusedFields = new UnusedFields(plan);
  if (stats === undefined || unusedFields.hasSeenExpiryFields) return;
  const input = openInput(path, '');
  let hasRecords = false;
  try {
    const { batches } = await openRecords(input, source, () => {});
    for await (const records of batches) {
      for (const record of records) if ('value' in record) unusedFields.inspect(record.value);
      if (unusedFields.hasSeenExpiryFields) return;
      hasRecords ||= records.length > 0;
    }
  } finally {
    input.chunks.destroy();
  }
  // Throws if a named expiry field is in no record, or returns warnings that the import itself
  // prints later.
  if (hasRecords) unusedFields.end();
}

/** Passes each record to the pump, except for those that earlier runs have finished. */
async function pumpRecords(
  batches: RecordBatches,
  pump: ImportPump,
  plan: ImportPlan,
  importProgress: ImportProgress,
  warn: (text: string) => void,
): Promise<void> {
  const unusedFields = new UnusedFields(plan);
  const { resumedAfter, byte: resumedByte } = importProgress;
  let index = 0;
  for await (const records of batches) {
    for (const record of records) {
      // A valid record has `value` and `json`. An unparsable one has only its `text` and a problem.
      const { line, endByte } = record;
      const isLeased = 'value' in record && record.isLeased === true;
      if (isLeased) importProgress.leasedInAllRuns++;
      if ('value' in record)
        for (const text of unusedFields.inspect(record.value)) warn(`${text}. ${REIMPORT_WARNING}`);
      if (index < resumedAfter) {
        // Skip the records of earlier runs, and check that the last of them ends at the saved
        // offset. An earlier release may have split the same file into different records.
        index++;
        if (index === resumedAfter && endByte !== resumedByte)
          throw resumeMismatchError(resumedAfter);
        continue;
      }
      while (index - importProgress.records >= MAX_RECORDS_AHEAD) await pump.waitForPut();
      const text = 'json' in record ? record.json : record.text;
      importProgress.recordStarted(index, { line, endByte, text });
      const entry = toImportEntry(plan, record);
      if (entry.ok && isSkippedByLeasePlan(plan.leases, isLeased)) {
        importProgress.recordSkipped(index);
      } else if (entry.ok) {
        importProgress.duplicates.add(entry.key, line);
        // `offer` returns undefined once it has started the put. Until then it returns a promise,
        // after which the record must be offered again.
        const offer = () => pump.offer(index, entry.key, entry.value, entry.expiry);
        for (let capacityFreed = offer(); capacityFreed !== undefined; capacityFreed = offer())
          await capacityFreed;
      } else {
        importProgress.recordRejected(index, entry.reason);
      }
      index++;
    }
  }
  if (index > 0) for (const text of unusedFields.end()) warn(text);
}

function resumeMismatchError(records: number): CommandFailure {
  return refusalError(
    'RESUME_REFUSED',
    `record ${formatCount(records)} does not end where the resume file says`,
    `Start from the beginning with --restart. ${REIMPORT_WARNING}`,
  );
}
