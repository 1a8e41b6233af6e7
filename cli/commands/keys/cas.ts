import { DELETE } from '../../../src/index.js';
import { printCas, requireLinearizable } from './cas-view.js';
import { withKv } from '../../options/connection.js';
import { usageError } from '../../output/failure.js';
import {
  keepTtlOption,
  keyArgument,
  keyHexOption,
  ttlArgument,
  type KeyFlags,
} from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';

type CasFlags = KeyFlags & { readonly delete?: true };

/** `kvctl cas` atomically replaces or deletes a key's value if it equals the expected value. */
export function casCommand(): KvCommand {
  return new KvCommand(
    'cas',
    'replace a value only if it matches the expected value (compare-and-set)',
  )
    .argument('<key>', 'key as text')
    .argument('<expected>', 'expected current value, as text')
    .argument('[next]', 'new value, as text')
    .addOption(keyHexOption())
    .option('--delete', 'delete the key instead of storing NEXT')
    .option(
      '--ttl <duration>',
      'expire the new value after this time, such as 30s, 12h or 7d',
      ttlArgument,
    )
    .addOption(keepTtlOption().conflicts('delete'))
    .option('--receipt', 'show which replicas acknowledged the write')
    .details(
      `
Compares and writes atomically at level LINEARIZABLE. If the value does not match, the command
writes nothing, prints the current value, and exits with 4. The write replaces the key's expiry too,
unless you pass --keep-ttl.

To compare versions, or to require that the key does not exist, use kvctl put with --if-version or
--if-absent.

Examples:
  kvctl cas stock/7 3 2
  kvctl cas owner ada --delete`,
    )
    .run(
      async (
        settings,
        name: string,
        expectedText: string,
        nextText: string | undefined,
        flags: CasFlags,
      ) => {
        requireLinearizable(settings);
        if ((nextText === undefined) !== (flags.delete === true)) {
          throw usageError('specify either NEXT or --delete');
        }
        const key = keyArgument(name, flags.keyHex);
        const next = nextText === undefined ? DELETE : Buffer.from(nextText);
        const casOptions = {
          expect: { value: Buffer.from(expectedText) },
          receipt: flags.receipt,
          ttlMs: flags.ttl,
          keepTtl: flags.keepTtl,
        };
        const result = await withKv(settings, (kv) => kv.cas(key, casOptions, next));
        await printCas(settings.output, key, result);
      },
    );
}
