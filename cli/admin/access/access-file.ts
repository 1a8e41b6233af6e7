import { decodeAccess, type AccessRecord } from '../../../src/core/access/access-record.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { openInput, readEntireInput } from '../../input/input.js';

/** The output is indented, so it can be larger than the stored value. */
const MAX_FILE_BYTES = 2 * DEFAULT_LIMITS.maxValueBytes;

/** Reads the output of `kvctl role -o json` from a file, or from standard input for `-`. */
export async function readAccessFile(file: string): Promise<AccessRecord> {
  const input = openInput(file, /* missingInputMessage */ '');
  return decodeAccess(await readEntireInput(input, MAX_FILE_BYTES));
}
