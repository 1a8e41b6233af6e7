// The main loop of `kvctl import`. `runImport` does this:
//
// 1. `openRecordSource` parses the input into records.
// 2. `pumpRecords` converts each record to a put, following the plan (the options that select the
//    key, value and expiry). It hands the put to an `ImportPump`, which sends puts concurrently.
// 3. The pump reports each finished put to `ImportProgress`.
// 4. A timer saves the resume point: the number of records before the first unfinished record, and
//    their end offset in the input. An interrupted import continues from there.

import { formatCount } from '../../output/format.js';
import { UnreadableInputError, REIMPORT_WARNING } from '../../input/unreadable-input-error.js';
import { refusalError, type CommandFailure } from '../../output/failure.js';
import { toImportEntry, type ImportPlan } from './import-entry.js';
import type { ImportProgress } from './import-progress.js';
import { ImportPump, type PumpOptions, type PutTarget } from './import-pump.js';
import {
  openRecordSource,
  type RecordSource,
  type SourceOptions,
} from '../../input/record-source.js';
import type { Input } from '../../input/input.js';
import { isSkippedByLeasePlan } from './leased-keys.js';
import { note } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import type { ImportCheck } from './import-check.js';
import { interruptedError, listenForInterrupt } from '../../process/interruption.js';

export interface ImportSettings extends Pick<
  PumpOptions,
  'concurrency' | 'giveUpMs' | 'hasUniqueKeys'
> {
  readonly source: SourceOptions;
  /** Undefined if the input is a file, which has been checked already. */
  readonly check: ImportCheck | undefined;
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
  // Print through the progress line once it exists, so that a message does not garble the line.
  const notify = (text: string) => (progressLine ? progressLine.note(text) : note(text));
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
  // With 'once', only the first Ctrl-C is caught. A second one terminates the process.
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
  const showProgress = () => progressLine?.update(importProgress.byte, importProgress.records);
  const progressTimer = setInterval(showProgress, PROGRESS_INTERVAL_MS);
  try {
    const source = await openRecordSource(
      input,
      settings.source,
      settings.check ? notify : () => {},
    );
    progressLine = new Progress({
      verb: 'imported',
      items: 'records',
      total: source.totalBytes,
      startDone: importProgress.byte,
      startItems: importProgress.records,
    });
    await pumpRecords(source, pump, plan, importProgress, settings.check, notify);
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
    importProgress.mayHaveWritten = pump.mayHaveWritten;
    clearInterval(saveTimer);
    clearInterval(progressTimer);
    progressLine?.stop();
  }
}

/** Passes each record to the pump, except for those that earlier runs have finished. */
async function pumpRecords(
  { batches, suggestOption }: RecordSource,
  pump: ImportPump,
  plan: ImportPlan,
  importProgress: ImportProgress,
  check: ImportCheck | undefined,
  notify: (text: string) => void,
): Promise<void> {
  const { resumedAfter, byte: resumedByte } = importProgress;
  let index = 0;
  for await (const records of batches) {
    for (const record of records) {
      // A leased record is a key that had a lease in an etcd dump.
      const isLeased = 'value' in record && record.isLeased === true;
      const entry = toImportEntry(plan, record);
      check?.inspect(record, entry.ok ? entry : undefined, notify);
      if (index < resumedAfter) {
        // Skip the records of earlier runs, and check that the last of them ends at the saved
        // offset. An earlier release may have split the same file into different records.
        index++;
        if (index === resumedAfter && record.endByte !== resumedByte)
          throw resumeMismatchError(resumedAfter);
        continue;
      }
      while (index - importProgress.records >= MAX_RECORDS_AHEAD) await pump.waitForPut();
      importProgress.recordStarted(index, record);
      if (entry.ok && isSkippedByLeasePlan(plan.leases, isLeased)) {
        importProgress.recordSkipped(index);
      } else if (entry.ok) {
        // If the pump is full, `offer` starts no put and returns a promise. Wait, and offer again.
        const offer = () => pump.offer(index, entry.key, entry.value, entry.expiry);
        let capacityFreed = offer();
        while (capacityFreed !== undefined) {
          await capacityFreed;
          capacityFreed = offer();
        }
      } else {
        // If even the first record is unusable, an option may be missing. Its advice replaces the
        // reason's own, which follows a semicolon.
        const advice = index === 0 ? suggestOption?.() : undefined;
        const reason = advice ? `${entry.reason.split(';')[0]}. ${advice}` : entry.reason;
        importProgress.recordRejected(index, reason);
      }
      index++;
    }
  }
  check?.end(notify, suggestOption);
  if (index < resumedAfter) throw resumeMismatchError(resumedAfter);
}

function resumeMismatchError(records: number): CommandFailure {
  return refusalError(
    'RESUME_REFUSED',
    `record ${formatCount(records)} does not end where the resume file says`,
    `Start from the beginning with --restart. ${REIMPORT_WARNING}`,
  );
}
