// `kvctl del` deletes the named keys, or all keys with some prefixes. The command fails if a delete
// is shadowed by a newer version of its key.

import { orderForDeletion } from '../../../src/client/keys/bulk/deletion-order.js';
import { KvError } from '../../../src/core/errors.js';
import type { Kv, Written } from '../../../src/index.js';
import { bytesToDisplay } from '../../output/byte-text.js';
import { withKv } from '../../options/connection.js';
import { usageError, markIfPartial } from '../../output/failure.js';
import { formatCount, formatItems } from '../../output/format.js';
import { note, printFields } from '../../output/output.js';
import { dryRunOption, Preview } from '../../output/preview.js';
import { interruptedError, listenForInterrupt } from '../../process/interruption.js';
import { Progress } from '../../output/progress.js';
import { keyArgument, keyHexOption, type KeyFlags, type Settings } from '../../options/settings.js';
import { failIfShadowed, printWritten, writtenView } from '../../output/written-view.js';
import { KvCommand } from '../../options/kv-command.js';
import { parsePrefixList, type PrefixListFlags } from '../../options/prefixes.js';
import { ListOption } from '../../options/repetition.js';

/** How many keys --prefix deletes in one batch. */
const PAGE_KEYS = 1_000;
const RERUN_ADVICE = 'Run the same command again to delete the rest.';

interface DelOptions extends KeyFlags, PrefixListFlags {
  readonly dryRun?: true;
}

export function delCommand(): KvCommand {
  return new KvCommand('del', 'delete keys')
    .argument('[keys...]', 'keys as text')
    .addOption(new ListOption('--prefix <prefix>', 'delete all keys with this prefix'))
    .addOption(keyHexOption())
    .option('--receipt', 'show which replicas acknowledged the delete')
    .addOption(dryRunOption().conflicts('receipt'))
    .details(
      `
Prints the version of each delete. Deleting a key that does not exist succeeds. Exits with 4 if a
delete had no effect because the key has a newer version.

Multiple keys are deleted in order. The command stops at the first failure, and prints the keys
deleted so far. With --prefix, it prints the number of deleted keys. Keys that are written while it
runs may not be deleted.

Examples:
  kvctl del user/42
  kvctl del user/42 user/43 --consistency ALL
  kvctl del --prefix user/ --dry-run
  kvctl del --prefix user/ --prefix session/`,
    )
    .run(async (settings, keyTexts: string[], options: DelOptions) => {
      const { keyHex: isHex, receipt } = options;
      if (options.prefix !== undefined) {
        const prefixes = parsePrefixList(options);
        if (prefixes[0]?.length === 0)
          throw usageError('--prefix: must not be empty, because that would delete every key');
        if (keyTexts.length > 0)
          throw usageError(
            '--prefix cannot be combined with keys',
            'For several prefixes, repeat --prefix.',
          );
        if (options.receipt === true)
          throw usageError('--receipt cannot be combined with --prefix');
        return (options.dryRun ? previewPrefix : deletePrefixAndPrint)(settings, prefixes);
      }
      if (keyTexts.length === 0) throw usageError("missing required argument 'keys'");
      const keys = keyTexts.map((text) => keyArgument(text, isHex));
      if (options.dryRun) return previewKeys(settings, keys);
      const results = await withKv(settings, async (kv) => {
        const written = [];
        try {
          for (const key of keys) written.push(await kv.delete(key, { receipt }));
        } catch (error) {
          if (keys.length === 1) throw error;
          // If earlier keys were deleted, the error must say that the command has changed data.
          throw markIfPartial(addKeyToError(error, keys, written.length), written.length > 0);
        } finally {
          const views = written.map((one, index) => writtenView(keys[index] as Uint8Array, one));
          if (views.length > 0) await printWritten(settings.output, views);
        }
        return written;
      });
      const deletedCount = results.filter(({ shadowedBy }) => shadowedBy === undefined).length;
      if (keys.length > 1) note(`${formatItems(deletedCount, 'key')} deleted.`);
      failIfShadowed(results);
    });
}

async function previewKeys(settings: Settings, keys: readonly Uint8Array[]): Promise<void> {
  const preview = new Preview(settings.output);
  await withKv(settings, async (kv) => {
    for (const key of keys) await preview.simulate(kv, { type: 'delete', key });
  });
  await preview.end();
}

async function previewPrefix(settings: Settings, prefixes: readonly Uint8Array[]): Promise<void> {
  const preview = new Preview(settings.output);
  await withKv(settings, async (kv) => {
    for await (const keys of scanKeyPages(kv, prefixes))
      await preview.add(keys.map((key) => ({ change: 'delete', key })));
  });
  await preview.end();
}

async function deletePrefixAndPrint(
  settings: Settings,
  prefixes: readonly Uint8Array[],
): Promise<void> {
  const { deleted, shadowed } = await withKv(settings, async (kv) => {
    using stopped = listenForInterrupt('once');
    return await deleteByPrefix(kv, prefixes, stopped.signal);
  });
  await printFields(settings.output, [['deleted', formatCount(deleted)]], { deleted });
  failIfShadowed(shadowed);
}

/**
 * Deletes the keys that a scan finds, page by page. If it fails or is interrupted, the error says
 * how many were deleted.
 */
export async function deleteByPrefix(
  kv: Pick<Kv<Uint8Array>, 'scan' | 'batch'>,
  prefixes: readonly Uint8Array[],
  signal: AbortSignal,
): Promise<{ deleted: number; shadowed: Written[] }> {
  using progress = new Progress({ verb: 'deleted', items: 'keys' });
  const shadowed: Written[] = [];
  let deleted = 0;
  let mayHaveDeleted = false;
  try {
    for await (const keys of scanKeyPages(kv, prefixes, signal)) {
      const results = await kv.batch(keys.map((key) => ({ type: 'delete', key })));
      for (const result of results) {
        mayHaveDeleted ||= result.ok || result.error.outcome === 'unknown';
        if (!result.ok || result.type !== 'delete') continue;
        if (result.written.shadowedBy === undefined) deleted++;
        else shadowed.push(result.written);
      }
      progress.update(deleted);
      for (const result of results) if (!result.ok) throw result.error;
      signal.throwIfAborted();
    }
  } catch (error) {
    const progressText = `${formatItems(deleted, 'key')} deleted`;
    if (signal.aborted) {
      const interrupted = interruptedError(`${signal.reason}: ${progressText}`, RERUN_ADVICE);
      throw markIfPartial(interrupted, mayHaveDeleted);
    }
    throw mayHaveDeleted && error instanceof KvError
      ? toPartialDeleteError(error, progressText)
      : error;
  }
  return { deleted, shadowed };
}

/**
 * Yields the keys with the prefixes, in batches. Within a page, `orderForDeletion` puts the
 * checkpoints of stream consumers last, because a consumer without one would repeat events.
 */
async function* scanKeyPages(
  kv: Pick<Kv<Uint8Array>, 'scan'>,
  prefixes: readonly Uint8Array[],
  signal?: AbortSignal,
): AsyncGenerator<Uint8Array[]> {
  const page: Uint8Array[] = [];
  for (const prefix of prefixes)
    for await (const { key } of kv.scan({ prefix, keysOnly: true, signal }))
      // `splice(0)` returns the full page and empties the array.
      if (page.push(key) === PAGE_KEYS) yield* orderForDeletion(page.splice(0));
  yield* orderForDeletion(page);
}

/**
 * Wraps the error that stopped a --prefix delete. The last request may have had no effect, but
 * earlier ones did, so the outcome is unknown.
 */
function toPartialDeleteError(error: KvError, progressText: string): KvError {
  const { code, message, receipt } = error;
  const advice = error.retryable ? `${error.advice} ${RERUN_ADVICE}` : error.advice;
  const details = { ...(receipt && { receipt }), cause: error, advice };
  return new KvError(code, `${progressText}, then: ${message}`, { ...details, outcome: 'unknown' });
}

/** Adds to an error which of several keys failed, and how many were not attempted. */
function addKeyToError(error: unknown, keys: readonly Uint8Array[], index: number): unknown {
  if (!(error instanceof KvError)) return error;
  const remaining = keys.length - index - 1;
  const untried = remaining === 0 ? '' : `; ${remaining} after it not attempted`;
  const { code, outcome, node, receipt } = error;
  const key = `key ${index + 1} of ${keys.length}, "${bytesToDisplay(keys[index] as Uint8Array)}"`;
  const details = { outcome, ...(node && { node }), ...(receipt && { receipt }), cause: error };
  return new KvError(code, `${key}${untried}: ${error.message}`, details);
}
