import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { parseExpectFlags, printCas, requireLinearizable, type ExpectFlags } from './cas-view.js';
import { withKv } from '../../options/connection.js';
import { usageError } from '../../output/failure.js';
import { openInput, readPipedValue, readEntireInput } from '../../input/input.js';
import {
  keepTtlOption,
  keyArgument,
  keyHexOption,
  ttlArgument,
  type KeyFlags,
} from '../../options/settings.js';
import { failIfShadowed, printWritten, writtenView } from '../../output/written-view.js';
import { KvCommand } from '../../options/kv-command.js';

type PutFlags = KeyFlags & ExpectFlags & { readonly file?: string };

/**
 * `kvctl put` stores a value under a key. With an `--if-...` option, the write is a
 * compare-and-set.
 */
export function putCommand(): KvCommand {
  return new KvCommand('put', 'store a value under a key')
    .argument('<key>', 'key as text')
    .argument('[value]', 'value as text, or - for standard input (the default)')
    .addOption(keyHexOption())
    .option('--file <path>', 'read the value from a file')
    .option(
      '--ttl <duration>',
      'expire the value after this time, such as 30s, 12h or 7d',
      ttlArgument,
    )
    .addOption(keepTtlOption())
    .option('--if-version <version>', 'write only if the key has this version')
    .option('--if-value <text>', 'write only if the key has this value')
    .option('--if-absent', 'write only if the key does not exist')
    .option('--receipt', 'show which replicas acknowledged the write')
    .details(
      `
Prints the version of the write. Exits with 4 if the write had no effect because the key has a
newer version.

--ttl is measured from the timestamp in the version. A later put without --ttl removes the expiry.
To keep it, pass --keep-ttl with --if-version or --if-value.

--if-version, --if-value and --if-absent make the put a LINEARIZABLE compare-and-set. If the
condition fails, the command writes nothing, prints the current value, and exits with 4.

If you omit VALUE, it is read from standard input. To catch scripting mistakes, the command rejects
empty input and input that belongs to a shell loop. Pass - to skip these checks, or '' to store an
empty value.

Examples:
  kvctl put user/42 '{"name":"Ada"}'
  kvctl put photo --file photo.jpg
  kvctl put session/7f3a Ada --ttl 30m
  kvctl put leader n1 --if-absent
  kvctl put jvm --ttl 1h -- -Xmx512m
  date | kvctl put now --consistency ALL`,
    )
    .run(async (settings, keyText: string, valueText: string | undefined, options: PutFlags) => {
      const key = keyArgument(keyText, options.keyHex);
      const value = await readValue(valueText, options.file);
      const putOptions = { receipt: options.receipt, ttlMs: options.ttl };
      const expect = parseExpectFlags(options);
      const { keepTtl } = options;
      if (keepTtl && (expect === undefined || expect === 'absent'))
        throw usageError('--keep-ttl requires --if-version or --if-value');
      if (expect !== undefined) {
        requireLinearizable(settings);
        const result = await withKv(settings, (kv) =>
          kv.cas(key, { ...putOptions, expect, keepTtl }, value),
        );
        return printCas(settings.output, key, result);
      }
      const written = await withKv(settings, (kv) => kv.put(key, value, putOptions));
      await printWritten(settings.output, [writtenView(key, written)]);
      failIfShadowed([written]);
    });
}

/** Reads the value from the argument, from a file or from standard input. */
async function readValue(text: string | undefined, file: string | undefined): Promise<Uint8Array> {
  if (text !== undefined && file !== undefined) {
    throw usageError('VALUE cannot be combined with --file');
  }
  if (text !== undefined && text !== '-') return Buffer.from(text, 'utf8');
  // The nodes enforce the real limit. This one prevents loading a huge file that was named by
  // mistake.
  const { maxFrameBytes } = DEFAULT_LIMITS;
  const path = file ?? text;
  if (path !== undefined) return readEntireInput(openInput(path, ''), maxFrameBytes);
  const piped = await readPipedValue(maxFrameBytes);
  if (piped !== undefined) return piped;
  throw usageError(
    'no value: none was given, and nothing was piped directly into this command',
    "Give a VALUE ('' for an empty one), --file PATH, or - to read standard input anyway.",
  );
}
