import { withKv } from '../../options/connection.js';
import type { KvCommand } from '../../options/kv-command.js';
import { printView } from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import { type PrefixFlags, createPrefixCommand, parsePrefix } from './listing.js';

/** `kvctl count` prints the number of live keys, in the whole cluster or under a prefix. */
export function countCommand(): KvCommand {
  return createPrefixCommand('count', 'count keys')
    .details(
      `
Deleted and expired keys are excluded. Keys that are written or deleted while the command runs may
or may not be counted.

Examples:
  kvctl count
  kvctl count session/ -o json`,
    )
    .run(async (settings, argument: string | undefined, flags: PrefixFlags) => {
      const prefix = parsePrefix(argument, flags);
      const count = await withKv(settings, async (kv) => {
        using progress = new Progress({ verb: 'counted', items: 'keys' });
        return await kv.count(prefix, {
          consistency: settings.consistency,
          onProgress: (done) => progress.update(done.count),
        });
      });
      await printView(settings.output, { count }, `${count}\n`);
    });
}
