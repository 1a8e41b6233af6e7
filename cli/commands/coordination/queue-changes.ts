// The subcommands of `kvctl queue` that change jobs by their ids: `cancel`, `retry` and `remove`.

import { KvError } from '../../../src/core/errors.js';
import type { Queue } from '../../../src/index.js';
import { loadQueueAdmin } from '../../operations/queues.js';
import type { KvCommand } from '../../options/kv-command.js';
import type { Settings } from '../../options/settings.js';
import { printable } from '../../output/byte-text.js';
import { EXIT, markIfPartial, requireKvError, usageError } from '../../output/failure.js';
import { formatItems, joinNames } from '../../output/format.js';
import { note, printFields } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import { interruptedError, listenForInterrupt } from '../../process/interruption.js';
import type { NamespaceFlags } from './pattern-command.js';
import { createQueueCommand, withQueue } from './queue-command.js';

interface Change {
  /** In the past tense. It also names the count in the output. */
  readonly verb: string;
  readonly item: 'job' | 'dead letter';
  readonly whySkipped: string;
  /** Returns false if it found nothing to act on. */
  readonly apply: (queue: Queue<unknown>, id: string) => Promise<boolean>;
}

type ChangeFlags = NamespaceFlags & { readonly all?: true };

/** How many jobs are changed concurrently. */
const BATCH_SIZE = 32;
const RERUN_ADVICE = 'Run the same command again for the rest.';

export function cancelCommand(): KvCommand {
  const change: Change = {
    verb: 'cancelled',
    item: 'job',
    whySkipped: 'not a waiting, delayed or running job. Check --namespace',
    async apply(queue, id) {
      const { worker } = (await queue.get(id)) ?? {};
      const wasFound = await (await loadQueueAdmin(queue)).remove(id, 'job');
      if (wasFound && worker !== undefined)
        note(
          printable(`${id} was running on ${worker}. If its handler hangs, restart that worker.`),
        );
      return wasFound;
    },
  };
  return createQueueCommand('cancel', 'delete waiting, delayed or running jobs permanently')
    .argument('<ids...>', 'ids from `kvctl queue list`')
    .details(
      `
Prints how many jobs were cancelled. The handler of a running job has its signal aborted within a
third of its lease, and may still finish. Cancelling a repeating job ends its ticks. An id of a dead
letter or of no job is skipped, and the command then exits with 3.

Example:
  kvctl queue cancel mail welcome-ada`,
    )
    .run((settings, name: string, ids: string[], flags: ChangeFlags) =>
      runChange(change, settings, name, ids, flags),
    );
}

export function retryCommand(): KvCommand {
  return createDeadLetterCommand('retry', 'requeue dead letters under the same ids', {
    verb: 'retried',
    item: 'dead letter',
    whySkipped: 'not a dead letter, or an unreadable one',
    apply: async (queue, id) => (await queue.retry(id)) !== undefined,
  });
}

export function removeCommand(): KvCommand {
  return createDeadLetterCommand('remove', 'delete dead letters permanently', {
    verb: 'removed',
    item: 'dead letter',
    whySkipped: 'not a dead letter. For other jobs, use kvctl queue cancel',
    apply: async (queue, id) => (await loadQueueAdmin(queue)).remove(id, 'dead letter'),
  });
}

function createDeadLetterCommand(name: string, description: string, change: Change): KvCommand {
  return createQueueCommand(name, description)
    .argument('[ids...]', 'ids from `kvctl queue dead`')
    .option('--all', `${name} all dead letters of the queue`)
    .details(
      `
Prints how many dead letters were ${change.verb}. An id that is not a dead letter is skipped, and the
command then exits with 3.

Examples:
  kvctl queue ${name} mail welcome-ada
  kvctl queue ${name} mail --all`,
    )
    .run(async (settings, queueName: string, ids: string[], flags: ChangeFlags) => {
      if (flags.all ? ids.length > 0 : ids.length === 0)
        throw usageError('give either the ids of dead letters or --all');
      await runChange(change, settings, queueName, ids, flags);
    });
}

async function runChange(
  { verb, item, whySkipped, apply }: Change,
  settings: Settings,
  name: string,
  ids: readonly string[],
  flags: ChangeFlags,
): Promise<void> {
  const { count, skipped } = await withQueue(settings, name, flags, async (queue) => {
    const selected = flags.all ? await listDeadIds(queue) : [...new Set(ids)];
    using interrupt = listenForInterrupt('once');
    return await applyToAll(selected, verb, interrupt.signal, (id) => apply(queue, id), item);
  });
  await printFields(settings.output, [[verb, String(count)]], { [verb]: count, skipped });
  if (skipped.length === 0) return;
  // Set the exit code instead of throwing. An error would tell the user that the command had no
  // effect, although the other ids were changed.
  note(`warning: skipped ${printable(joinNames(skipped))}: ${whySkipped}`);
  process.exitCode = EXIT.notFound;
}

async function listDeadIds(queue: Queue<unknown>): Promise<string[]> {
  using progress = new Progress({ verb: 'found', items: 'dead letters' });
  const ids: string[] = [];
  for await (const { id } of queue.deadLetters()) progress.update(ids.push(id));
  return ids;
}

/**
 * Calls `apply` for each id, in batches. Returns the number of calls that returned true, and the
 * ids for which it returned false. After a failure or Ctrl-C, it finishes the calls in flight, and
 * throws an error that says how many succeeded.
 */
export async function applyToAll(
  ids: readonly string[],
  verb: string,
  signal: AbortSignal,
  apply: (id: string) => Promise<boolean>,
  item: Change['item'] = 'dead letter',
): Promise<{ count: number; skipped: string[] }> {
  using progress = new Progress({ verb, items: `${item}s`, total: ids.length });
  const skipped: string[] = [];
  let count = 0;
  const summarize = () => `${count} of ${formatItems(ids.length, item)} ${verb}`;
  for (let start = 0; start < ids.length; start += BATCH_SIZE) {
    if (signal.aborted) throw markIfPartial(interruptedError(summarize(), RERUN_ADVICE), count > 0);
    const batch = ids.slice(start, start + BATCH_SIZE);
    const results = await Promise.all(batch.map((id) => apply(id).catch(requireKvError)));
    count += results.filter((result) => result === true).length;
    skipped.push(...batch.filter((_, index) => results[index] === false));
    progress.update(start + batch.length, count);
    const errors = results.filter((result) => result instanceof KvError);
    const error = errors.find(({ outcome }) => outcome === 'unknown') ?? errors[0];
    if (error === undefined) continue;
    const message = `${summarize()}, then ${batch[results.indexOf(error)]} failed: ${error.message}`;
    // The outcome describes the whole command, which has had an effect if any call succeeded.
    const outcome = count > 0 ? 'unknown' : error.outcome;
    throw new KvError(error.code, message, { outcome, advice: error.advice, cause: error });
  }
  return { count, skipped };
}
