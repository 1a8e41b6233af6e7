// Reads and writes the resume point of `kvctl import`: a checkpoint file that records how much of
// the input is finished, so that an interrupted import can continue from there.

import { statSync, type Stats } from 'node:fs';
import * as v from 'valibot';
import { refusalError, type CommandFailure } from '../../output/failure.js';
import { replaceCheckpointSync } from '../../output/output-file.js';
import { readFileIfExists } from '../../process/system.js';
import type { Input } from '../../input/input.js';
import { REIMPORT_WARNING } from '../../input/unreadable-input-error.js';

const count = v.pipe(v.number(), v.integer(), v.minValue(0));
const schema = v.strictObject({
  format: v.literal(1),
  /**
   * Shows whether the input is still the same file. For standard input, the size and time are 0.
   */
  input: v.object({ path: v.string(), bytes: v.number(), modifiedMs: v.number() }),
  /**
   * The options that determine keys and values, as text. All runs of one import must use the same
   * ones.
   */
  plan: v.string(),
  /** How many records at the start of the input are finished, whether stored or rejected. */
  records: count,
  /** The offset in the input at which those records end. */
  byte: count,
  /** How many of those records were rejected. */
  rejected: count,
});

/** Where an interrupted import continues. */
type ResumePoint = Omit<v.InferOutput<typeof schema>, 'format'>;
export type InputIdentity = ResumePoint['input'];

export function identifyInput(path: string, stats: Stats | undefined): InputIdentity {
  return { path, bytes: stats?.size ?? 0, modifiedMs: Math.floor(stats?.mtimeMs ?? 0) };
}

/** Throws if the file was written to since it was opened: what was stored may not be checked. */
export function requireUnchanged({ path, stats }: Input): void {
  const now = stats && statSync(path, { throwIfNoEntry: false });
  if (now === undefined || (now.size === stats?.size && now.mtimeMs === stats.mtimeMs)) return;
  throw refusalError(
    'IMPORT_REFUSED',
    `${path} changed during the import, so records may be missing`,
    'Wait until the file is complete, and run the same command again.',
  );
}

/**
 * Returns undefined if the file does not exist. Throws if it is damaged, or belongs to another
 * input or plan.
 */
export function readResumePoint(
  file: string,
  input: InputIdentity,
  plan: string,
): ResumePoint | undefined {
  const text = readFileIfExists(file);
  if (text === undefined) return undefined;
  const { success, output: point } = v.safeParse(v.pipe(v.string(), v.parseJson(), schema), text);
  if (!success) throw cannotResume(file, 'is damaged, or not a resume file');
  if (point.input.bytes !== input.bytes || point.input.modifiedMs !== input.modifiedMs) {
    throw cannotResume(file, `belongs to another file, or ${point.input.path} has changed since`);
  }
  if (point.plan !== plan) {
    throw cannotResume(file, `was written with different options (${point.plan}; now ${plan})`);
  }
  return point;
}

/** Replaces the file atomically, so that a crash cannot leave half of it. */
export function writeResumePoint(file: string, point: ResumePoint): void {
  replaceCheckpointSync(file, `${JSON.stringify({ format: 1, ...point })}\n`);
}

function cannotResume(file: string, problem: string): CommandFailure {
  const advice = `Start from the beginning with --restart, or name another file with --resume-file. ${REIMPORT_WARNING}`;
  return refusalError('RESUME_REFUSED', `the resume file ${file} ${problem}`, advice);
}
