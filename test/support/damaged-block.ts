import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { keyAfter } from '../../src/core/scans/key-range.js';
import { stripKeySuffix } from '../../src/io/level/files/field-reader.js';
import { openLevelStore } from '../../src/io/level/level-opener.js';
import { visitBlocks, type TableBlock } from '../../src/io/level/files/level-table.js';
import { recordKey } from '../../src/replica/store/layout.js';

/**
 * Destroys the block that holds the newest record of `key`, in the folder of a stopped
 * node. The other keys of the block are lost with it: a block ends after 4 KiB. The node deals with
 * one such block by itself, unless it is the first or last of the records in its table.
 */
export async function damageBlock(folder: string, key: string): Promise<void> {
  // Opening the store moves its log into a table file.
  await (await openLevelStore(folder)).close();
  const { path, block } = await newestBlockOf(folder, recordKey(Buffer.from(key)));
  spoil(path, block, block.length);
}

/** Changes `count` bytes in the middle of a block. A node can correct only one. */
export function spoil(
  path: string,
  { offset, length }: Pick<TableBlock, 'offset' | 'length'>,
  count = 1,
): void {
  const bytes = readFileSync(path);
  const start = offset + ((length - count) >> 1);
  for (let i = start; i < start + count; i++) bytes.writeUInt8(bytes.readUInt8(i) ^ 0xff, i);
  writeFileSync(path, bytes, { flag: 'r+' });
}

export async function newestBlockOf(folder: string, storeKey: Uint8Array) {
  let newest: { path: string; block: TableBlock; sequence: number } | undefined;
  for (const name of readdirSync(folder).filter((each) => each.endsWith('.ldb'))) {
    const path = join(folder, name);
    await visitBlocks(path, { gte: storeKey, lt: keyAfter(storeKey) }, (keys, block) => {
      const key = keys.find((each) => stripKeySuffix(each).equals(storeKey));
      // The suffix is a byte for the type, and the sequence number.
      const sequence = key?.readUIntLE(key.length - 7, 6) ?? 0;
      if (sequence > (newest?.sequence ?? 0)) newest = { path, block, sequence };
    });
  }
  if (newest === undefined) throw new Error(`no table in ${folder} has the key`);
  return newest;
}
