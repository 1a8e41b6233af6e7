// Collects the keys in the cluster that conflict with a backup, and builds the error with which
// `kvctl restore` refuses to proceed unless it is given `--replace` or `--missing`.

import { CommandFailure, EXIT } from '../../output/failure.js';
import { formatItems } from '../../output/format.js';
import { quoteKey } from './key-merge.js';

/** The explanations for why the target key range contains conflicting keys. */
const CAUSES = {
  otherPrefix: 'The --to destination is not empty.',
  otherCluster:
    'This is not the cluster that was backed up. If it was re-created, applications have written to it before their data was restored.',
  writtenAfterBackup: 'These keys were written after the backup.',
};

export const STREAM_ADVICE = 'Only --replace restores a stream that was deleted or trimmed.';

/** Counts keys, and remembers the first one as an example for messages. */
export class KeyCounter {
  count = 0;
  #first = '';

  add(latin1Key: string): void {
    if (this.count++ === 0) this.#first = latin1Key;
  }

  /** Text such as `1 key ("a")` or `2 keys (such as "a")`. */
  get text(): string {
    const example = `${this.count > 1 ? 'such as ' : ''}${quoteKey(this.#first)}`;
    return `${formatItems(this.count, 'key')} (${example})`;
  }
}

/** The keys in the target range of a restore whose current state is not in the backup. */
export class RestoreConflicts {
  /** Keys that the backup has with another value or expiry. */
  readonly differing = new KeyCounter();
  /** Keys that the backup lacks. */
  readonly extra = new KeyCounter();

  get count(): number {
    return this.differing.count + this.extra.count;
  }

  /**
   * Builds an error that explains where the keys came from, and what each way of proceeding would
   * lose.
   */
  toError(cause: keyof typeof CAUSES, hasStreams: boolean): CommandFailure {
    const { differing, extra } = this;
    const replaceEffects = [
      ...(differing.count > 0 ? [`rolls back ${differing.text}`] : []),
      ...(extra.count > 0 ? [`deletes ${extra.text}`] : []),
    ];
    const missingEffect =
      differing.count > 0
        ? `does not restore ${differing.text}: a counter that has restarted stays too low`
        : 'loses nothing, but also brings back keys that were deleted on purpose';
    const advice = [
      `Nothing was written. ${CAUSES[cause]}`,
      'Stop the applications that write them, and choose an option. Add --dry-run to preview its changes.',
      `  --replace    ${replaceEffects.join(', and ')}. Their current values are lost unless you save them first with kvctl export.`,
      `  --missing    keeps the existing keys, and ${missingEffect}.`,
      '  --to PREFIX  restores under another prefix, so you can compare and merge manually.',
      ...(hasStreams ? [STREAM_ADVICE] : []),
    ];
    const message = `the cluster has ${formatItems(this.count, 'key')} that the backup does not contain or has a different value for`;
    return new CommandFailure(EXIT.conflict, 'OTHER_DATA', message, advice.join('\n  '));
  }
}
