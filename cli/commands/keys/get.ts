import { formatVersion } from '../../../src/core/records/version.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { withKv } from '../../options/connection.js';
import { entryView, writtenAt } from '../../output/entry-view.js';
import { notFoundError, receiptView, formatReplicaLine } from '../../output/failure.js';
import { note, printFields, printView, writeData } from '../../output/output.js';
import { keyArgument, keyHexOption, type KeyFlags } from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';

/**
 * `kvctl get` reads one key and prints its value: as raw bytes by default, or with its metadata as
 * a table or JSON.
 */
export function getCommand(): KvCommand {
  return new KvCommand('get', 'print the value of a key')
    .argument('<key>', 'key as text')
    .addOption(keyHexOption())
    .option('--with-version', 'print the version and a tab before the value')
    .option('--receipt', 'show which replicas responded')
    .details(
      `
Prints the raw value, adding a newline only on a terminal. If the key does not exist, was deleted
or has expired, prints nothing and exits with 3. Use -o table or -o json to also see when the value
was written and when it expires.

Examples:
  kvctl get user/42
  kvctl get photo > photo.jpg
  kvctl get user/42 --consistency ALL -o json`,
    )
    .run(async (settings, keyText: string, options: KeyFlags & { withVersion?: true }) => {
      const key = keyArgument(keyText, options.keyHex);
      const entry = await withKv(settings, (kv) => kv.getEntry(key, { receipt: options.receipt }));
      const format = settings.output ?? 'raw';
      if (entry === undefined) {
        await printView(format, { key: bytesToJson(key), found: false }, '');
        throw notFoundError(`${bytesToDisplay(key)} is absent`);
      }
      const replicas = entry.receipt
        ? receiptView(entry.receipt).replicas.map(formatReplicaLine)
        : [];
      if (format !== 'raw') {
        const { key: keyView, ...found } = entryView(entry);
        const view = { key: keyView, found: true, ...found };
        const fields: [string, string][] = [
          ['key', bytesToDisplay(entry.key)],
          ['value', bytesToDisplay(entry.value)],
          ['version', view.version],
          ['written at', writtenAt(entry.version)],
        ];
        if (view.expiresAt !== undefined) fields.push(['expires at', view.expiresAt]);
        for (const replica of replicas) fields.push(['replica', replica]);
        return printFields(format, fields, view);
      }
      if (options.withVersion === true) await writeData(`${formatVersion(entry.version)}\t`);
      await writeData(entry.value);
      if (process.stdout.isTTY) await writeData('\n');
      for (const replica of replicas) note(replica);
    });
}
