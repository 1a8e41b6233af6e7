import { DEFAULT_LIMITS } from '../../src/core/limits.js';
import { expectOf, printCas, requireLinearizable, type ExpectFlags } from '../output/cas-view.js';
import { withKv } from '../connection.js';
import { usageError } from '../failure.js';
import { openInput, readPiped, readWhole } from '../input.js';
import { keyArgument, keyHexOption, ttlArgument, type KeyFlags } from '../settings.js';
import { failIfShadowed, printWritten, writtenView } from '../output/written-view.js';
import { KvCommand } from '../kv-command.js';

type Options = KeyFlags & ExpectFlags & { readonly file?: string };

export function putCommand(): KvCommand {
  return new KvCommand('put', 'store a value under a key')
    .argument('<key>', 'key as text')
    .argument('[value]', 'value as text (default, and -: standard input)')
    .addOption(keyHexOption())
    .option('--file <path>', 'read the value from a file')
    .option('--ttl <duration>', 'the value expires after this time: 30s, 12h, 7d', ttlArgument)
    .option('--if-version <version>', 'only if the key still has this version')
    .option('--if-value <text>', 'only if the key holds this value')
    .option('--if-absent', 'only if the key is absent')
    .option('--receipt', 'show which replicas have stored it')
    .details(
      `
Prints the version of the write. Exit code 4: the key has a newer version, so the write has no
effect.

With --ttl, the key is absent again after that time, which counts from the time in the version. A
later put without --ttl does not expire.

Without VALUE, the value must be piped in for this command alone. Empty input is refused, and so is
the rest of a list that a shell loop is reading. With -, standard input is read whatever it is. ''
stores an empty value.

With --if-version, --if-value or --if-absent, the put is a compare-and-set at level LINEARIZABLE. If
the key does not hold what you expect, nothing is written, the exit code is 4, and the current value
is printed.

Examples:
  kvctl put user/42 '{"name":"Ada"}'
  kvctl put photo --file photo.jpg
  kvctl put session/7f3a Ada --ttl 30m
  kvctl put leader n1 --if-absent
  kvctl put jvm --ttl 1h -- -Xmx512m
  date | kvctl put now --consistency ALL`,
    )
    .run(async (settings, keyText: string, valueText: string | undefined, options: Options) => {
      const key = keyArgument(keyText, options.keyHex);
      const value = await valueOf(valueText, options.file);
      const put = { receipt: options.receipt, ttlMs: options.ttl };
      const expect = expectOf(options);
      if (expect !== undefined) {
        requireLinearizable(settings);
        const result = await withKv(settings, (kv) => kv.cas(key, { ...put, expect }, value));
        return printCas(settings.output, key, result);
      }
      const written = await withKv(settings, (kv) => kv.put(key, value, put));
      await printWritten(settings.output, [writtenView(key, written)]);
      failIfShadowed([written]);
    });
}

async function valueOf(text: string | undefined, file: string | undefined): Promise<Uint8Array> {
  if (text !== undefined && file !== undefined) {
    throw usageError('VALUE and --file both give the value');
  }
  if (text !== undefined && text !== '-') return Buffer.from(text, 'utf8');
  // Nodes enforce the real limit. This one keeps a huge file, named by mistake, out of memory.
  const { maxFrameBytes } = DEFAULT_LIMITS;
  const named = file ?? text;
  if (named !== undefined) return readWhole(openInput(named, ''), maxFrameBytes);
  const piped = await readPiped(maxFrameBytes);
  if (piped !== undefined) return piped;
  throw usageError(
    'no value: none was given, and none was piped in for this command alone',
    "Give a VALUE ('' for an empty one), --file PATH, or - to read standard input whatever it is.",
  );
}
