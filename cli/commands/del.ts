import { KvError } from '../../src/core/errors.js';
import type { Written } from '../../src/index.js';
import { bytesToDisplay } from '../output/byte-text.js';
import { withKv } from '../connection.js';
import { usageError } from '../failure.js';
import { formatCount, formatItems } from '../output/durations.js';
import { printFields } from '../output/output.js';
import { startProgress } from '../output/progress.js';
import { keyArgument, keyHexOption, type KeyFlags, type Settings } from '../settings.js';
import { failIfShadowed, printWritten, writtenView } from '../output/written-view.js';
import { KvCommand } from '../kv-command.js';

/** How many keys --prefix deletes in one batch. */
const PAGE_KEYS = 1_000;

export function delCommand(): KvCommand {
  return new KvCommand('del', 'delete keys')
    .argument('[keys...]', 'keys as text')
    .option('--prefix <prefix>', 'delete all keys that start with this')
    .addOption(keyHexOption())
    .option('--receipt', 'show which replicas have stored it')
    .details(
      `
Prints the version of each delete. Deleting an absent key succeeds. Exit code 4: a key has a newer
version, so the delete has no effect on it.

Several keys are deleted one after the other. The first failure ends the command, and the keys that
were deleted before it are printed. With --prefix, the number of deleted keys is printed. Keys
written while it runs may remain.

Examples:
  kvctl del user/42
  kvctl del user/42 user/43 --consistency ALL
  kvctl del --prefix user/`,
    )
    .run(async (settings, keyTexts: string[], options: KeyFlags & { prefix?: string }) => {
      const { keyHex: isHex, receipt } = options;
      if (options.prefix !== undefined) {
        if (options.prefix === '')
          throw usageError('--prefix: must not be empty, because that would delete every key');
        if (keyTexts.length > 0) throw usageError('--prefix does not go with keys');
        if (options.receipt === true) throw usageError('--receipt goes with keys, not --prefix');
        return deleteAll(settings, keyArgument(options.prefix, isHex));
      }
      if (keyTexts.length === 0) throw usageError("missing required argument 'keys'");
      const keys = keyTexts.map((text) => keyArgument(text, isHex));
      const all = await withKv(settings, async (kv) => {
        const written = [];
        try {
          for (const key of keys) written.push(await kv.delete(key, { receipt }));
        } catch (error) {
          throw keys.length === 1 ? error : aboutKey(error, keys, written.length);
        } finally {
          const views = written.map((one, at) => writtenView(keys[at] as Uint8Array, one));
          if (views.length > 0) await printWritten(settings.output, views);
        }
        return written;
      });
      failIfShadowed(all);
    });
}

/** Deletes what a scan finds, page by page. */
async function deleteAll(settings: Settings, prefix: Uint8Array): Promise<void> {
  const hidden: Written[] = [];
  let deleted = 0;
  await withKv(settings, async (kv) => {
    using progress = startProgress({ verb: 'deleted', items: 'keys' });
    const deletePage = async (keys: readonly Uint8Array[]): Promise<void> => {
      const results = await kv.batch(keys.map((key) => ({ type: 'delete', key })));
      const failures: KvError[] = [];
      for (const result of results) {
        if (!result.ok) failures.push(result.error);
        else if (result.type === 'delete' && result.written.shadowedBy !== undefined) {
          hidden.push(result.written);
        } else deleted++;
      }
      progress.update(deleted);
      if (failures[0] !== undefined) throw stoppedAfter(failures[0], failures.length, deleted);
    };
    let page: Uint8Array[] = [];
    for await (const { key } of kv.scan({ prefix, keysOnly: true })) {
      if (page.push(key) < PAGE_KEYS) continue;
      await deletePage(page);
      page = [];
    }
    if (page.length > 0) await deletePage(page);
  });
  await printFields(settings.output, [['deleted', formatCount(deleted)]], { deleted });
  failIfShadowed(hidden);
}

/** The failure of a --prefix delete, with how many keys it has deleted before. */
function stoppedAfter(error: KvError, failed: number, deleted: number): KvError {
  const { code, outcome, receipt } = error;
  const message = `${formatItems(deleted, 'key')} deleted, then ${failed} could not be: ${error.message}`;
  const advice = `${error.advice} The same command deletes the rest.`;
  return new KvError(code, message, { outcome, ...(receipt && { receipt }), cause: error, advice });
}

/** With several keys, people must know which one failed and which ones were not tried. */
function aboutKey(error: unknown, keys: readonly Uint8Array[], at: number): unknown {
  if (!(error instanceof KvError)) return error;
  const left = keys.length - at - 1;
  const untried = left === 0 ? '' : `; ${left} after it not tried`;
  const { code, outcome, node, receipt } = error;
  const key = `key ${at + 1} of ${keys.length}, "${bytesToDisplay(keys[at] as Uint8Array)}"`;
  const details = { outcome, ...(node && { node }), ...(receipt && { receipt }), cause: error };
  return new KvError(code, `${key}${untried}: ${error.message}`, details);
}
