import { isError } from '../../core/realms.js';
import { StoreError } from '../ports/store.js';
import { lacksInodesAt } from './inodes.js';

/**
 * Converts an error from LevelDB or the file system to a StoreError, whose message begins with
 * `context`. LevelDB reports system errors only as text, so the reason is found by matching the
 * message. Given the `folder` that was written, it tells a lack of inodes from a lack of space.
 */
export function toStoreError(error: unknown, context: string, folder?: string): StoreError {
  if (error instanceof StoreError) return error;
  const chain = listCauses(error);
  const text = chain.map((cause) => cause.message).join(': ');
  const codes = new Set(chain.map((cause) => (cause as NodeJS.ErrnoException).code));
  const reason = classifyError(codes, text);
  const isOutOfInodes = reason === 'full' && folder !== undefined && lacksInodesAt(folder);
  return new StoreError(isOutOfInodes ? 'inodes' : reason, `${context}: ${text}`, { cause: error });
}

function classifyError(codes: ReadonlySet<string | undefined>, text: string): StoreError['reason'] {
  if (codes.has('LEVEL_LOCKED')) return 'locked';
  if (codes.has('LEVEL_CORRUPTION') || /corruption/i.test(text)) return 'corrupt';
  // CURRENT names a manifest that does not exist.
  if (/MANIFEST-\d+: no such file/i.test(text)) return 'corrupt';
  if (/ENOSPC|EDQUOT|no space left|quota exceeded/i.test(text)) return 'full';
  if (/EROFS|EACCES|EPERM|read-only file|permission denied|not permitted/i.test(text)) {
    return 'read-only';
  }
  if (/EMFILE|ENFILE|too many open files/i.test(text)) return 'handles';
  return 'failed';
}

/** Returns the error and its chain of causes, up to five errors in all. */
function listCauses(error: unknown): Error[] {
  const chain: Error[] = [];
  for (let cause = error; isError(cause) && chain.length < 5; cause = cause.cause) {
    chain.push(cause);
  }
  return chain.length > 0 ? chain : [new Error(String(error))];
}

/** Runs `work`, and converts its errors to StoreErrors whose message begins with `context`. */
export async function withStoreErrors<T>(
  context: string,
  work: () => Promise<T>,
  folder?: string,
): Promise<T> {
  try {
    return await work();
  } catch (error) {
    throw toStoreError(error, context, folder);
  }
}
