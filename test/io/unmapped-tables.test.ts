import { randomBytes } from 'node:crypto';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { openLevelStore } from '../../src/io/level/level-opener.js';
import { keepTablesUnmapped } from '../../src/io/level/unmapped-tables.js';

test.runIf(process.platform === 'linux')(
  'a store reads its tables without mapping them, once the decoy is open',
  async () => {
    const folder = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    onTestFinished(() => rmSync(folder, { recursive: true }));
    await keepTablesUnmapped();
    const store = await openLevelStore(folder);
    const [key, value] = [Buffer.from('k'), randomBytes(10_000)];
    await store.batch().put(key, value).commit({ sync: false });
    await store.compact();
    expect(value.equals((await store.get(key)) as Uint8Array)).toBe(true);
    const mapped = readFileSync('/proc/self/maps', 'utf8').split('\n');
    await store.close();
    expect(mapped.filter((line) => line.includes(folder))).toEqual([]);
    expect(mapped.filter((line) => line.includes('quorate-decoy-'))).toHaveLength(1_000);
  },
);
