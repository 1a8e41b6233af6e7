// An interrupted `kvctl import` resumes at its first unfinished record. Each `open()` is a new run
// of the same import, which reads what the previous run has saved.

import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, describe, expect, test } from 'vitest';
import { ImportProgress } from '../../../cli/commands/import/import-progress.js';
import { tempFolder } from '../../support/temp-folder.js';

/** Starts the records with these indexes, counted from 0. Each is one line of 10 bytes. */
function startRecords(progress: ImportProgress, ...indexes: number[]): void {
  for (const index of indexes) {
    progress.recordStarted(index, {
      line: index + 1,
      endByte: (index + 1) * 10,
      text: `text ${index}`,
      problem: 'unread',
    });
  }
}

describe('the progress of an import', () => {
  let folder: string;

  beforeEach(() => {
    folder = tempFolder();
  });

  const open = () =>
    new ImportProgress({
      input: { path: 'x', bytes: 9, modifiedMs: 1 },
      plan: 'p',
      resumeFile: join(folder, 'resume'),
      rejectsFile: join(folder, 'rejects'),
      isRestart: false,
      isDryRun: false,
    });

  test('continues at the first unfinished record, and keeps earlier rejections', () => {
    const first = open();
    startRecords(first, 0, 1, 2, 3);
    first.recordStored(0);
    first.recordStored(3);
    first.recordRejected(1, 'bad');
    first.save();
    first.close();

    const second = open();
    // Record 2 was unfinished, so the run skips only records 0 and 1, which are 20 bytes.
    expect([second.resumedAfter, second.byte, second.rejectedInAllRuns]).toEqual([2, 20, 1]);
    startRecords(second, 2, 3);
    second.recordRejected(2, 'worse');
    second.recordStored(3);
    second.finish();
    second.close();

    expect(second.records).toBe(4);
    expect([second.storedThisRun, second.rejectedInAllRuns]).toEqual([1, 2]);
    expect(existsSync(join(folder, 'resume'))).toBe(false);
    expect(readFileSync(join(folder, 'rejects'), 'utf8')).toBe(
      '{"line":2,"reason":"bad","text":"text 1"}\n{"line":3,"reason":"worse","text":"text 2"}\n',
    );
  });

  test('counts a record only once if two runs reject it', () => {
    const first = open();
    startRecords(first, 0, 1, 2);
    first.recordStored(0);
    first.recordRejected(2, 'bad');
    expect(first.rejectedInAllRuns).toBe(1);
    first.save();
    expect(first.isSaved).toBe(true);
    first.close();

    const second = open();
    // The rejected record 2 follows the unfinished record 1, so this run reads it again.
    expect([second.resumedAfter, second.rejectedInAllRuns]).toEqual([1, 0]);
    startRecords(second, 1, 2);
    second.recordStored(1);
    second.recordRejected(2, 'bad');
    expect(second.rejectedInAllRuns).toBe(1);
    second.close();
  });

  test('is not saved before the first record is done', () => {
    const progress = open();
    startRecords(progress, 0, 1);
    progress.recordStored(1);
    progress.save();
    progress.close();
    expect(existsSync(join(folder, 'resume'))).toBe(false);
  });
});
