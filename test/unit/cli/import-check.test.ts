// Tests what stops `kvctl import`. features/advice/keys.slow.test.ts follows each message's advice.

import { appendFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import fc from 'fast-check';
import { describe, expect, test, vi } from 'vitest';
import {
  checkFile,
  ImportCheck,
  type CheckOptions,
} from '../../../cli/commands/import/import-check.js';
import { listRequiredFields, type ImportPlan } from '../../../cli/commands/import/import-entry.js';
import { parseKeyTemplate } from '../../../cli/commands/import/key-template.js';
import { createExpiryFieldParser } from '../../../cli/commands/import/record-expiry.js';
import { requireUnchanged } from '../../../cli/commands/import/resume-point.js';
import { SeenKeys } from '../../../cli/commands/import/seen-keys.js';
import { openInput } from '../../../cli/input/input.js';
import type { CommandFailure } from '../../../cli/output/failure.js';
import { tempFolder } from '../../support/temp-folder.js';

const path = join(tempFolder(), 'input');
const ttl = createExpiryFieldParser('ttl');
const WHOLE: ImportPlan = {
  key: parseKeyTemplate('u/{id}'),
  valueField: undefined,
  ttlMs: undefined,
};

/** Checks a file of these records, or of this text. Returns the error and its advice, or `ok`. */
async function check(
  content: readonly unknown[] | string,
  changes: Partial<ImportPlan> = {},
  options: CheckOptions = {},
): Promise<string> {
  const isText = typeof content === 'string';
  writeFileSync(path, isText ? content : content.map((one) => JSON.stringify(one)).join('\n'));
  const plan = { ...WHOLE, ...changes };
  using importCheck = new ImportCheck(plan, options);
  return await checkFile(path, { fields: listRequiredFields(plan) }, plan, importCheck).then(
    () => 'ok',
    ({ message, advice }: CommandFailure) => `${message}. ${advice}`,
  );
}

describe('two records with the same key', () => {
  test('stop the import, which names both lines', async () => {
    const text = '{"id":1}\n{"id":2}\n{"id":1.0}';
    expect(await check(text)).toMatch(/^line 3: the key u\/1 .* on line 1,/);
    expect(await check(text, {}, { allowDuplicates: true })).toBe('ok');
  });

  test('are found however an export spells the key, and if one has expired', async () => {
    const expired = { key: { base64: 'YQ==' }, value: '', expiresAt: '2000-01-01T00:00Z' };
    expect(await check([{ key: 'a', value: '' }, expired], { key: undefined })).toMatch(
      /^line 2: /,
    );
  });
});

const addTo = (seen: SeenKeys) =>
  ['a', 'b', 'b', 'a'].map((key, at) => seen.add(Buffer.from(key), at));

describe('the keys that were seen', () => {
  test('are those of a map, whatever their hashes, in memory or in the file', () => {
    const keys = fc.array(fc.string({ unit: fc.constantFrom('a', '\0'), maxLength: 9 }), {
      minLength: 20,
    });
    const hashes = fc.constantFrom(
      () => 0xffff_ffff,
      (key: Uint8Array) => key.length % 3,
    );
    fc.assert(
      fc.property(keys, hashes, fc.integer({ min: 1, max: 200 }), (all, hash, bufferBytes) => {
        using seen = new SeenKeys({ mayForget: false, hash, bufferBytes });
        for (const [line, key] of all.entries()) {
          const first = all.indexOf(key);
          expect(seen.add(Buffer.from(key), line)).toBe(first === line ? undefined : first);
        }
      }),
      { seed: 1, numRuns: 50 },
    );
  });

  test('are kept when the table grows', () => {
    using seen = new SeenKeys({ mayForget: false, bufferBytes: 4_096 });
    const lines = Array.from({ length: 5_000 }, (_, line) => line);
    const addAll = () => lines.map((line) => seen.add(Buffer.from(`user${line}`), line));
    expect([new Set(addAll()), addAll()]).toEqual([new Set([undefined]), lines]);
  });

  test('need a temporary file only if duplicates are not allowed', () => {
    vi.stubEnv('TMPDIR', join(path, 'absent'));
    using _ = { [Symbol.dispose]: () => void vi.unstubAllEnvs() };
    expect(() => addTo(new SeenKeys({ mayForget: false, bufferBytes: 16 }))).toThrow('cannot keep');
    const forgetful = new SeenKeys({ mayForget: true, bufferBytes: 16 });
    expect(addTo(forgetful)).toEqual([undefined, undefined, undefined, 0]);
    expect(forgetful.hasForgotten).toBe(true);
  });
});

describe('an unused field that looks like an expiry', () => {
  test.each([
    ['expiration', 1_800_000_000, '--expires-field expiration:s'],
    ['expiration_ttl', 600, '--ttl-field expiration_ttl:s'],
    ['ttl', 1_800_000_000, '--expires-field ttl:s'],
    ['pttl', 600, '--ttl-field pttl:ms'],
    ['ttlMs', 2_592_000_000, '--ttl-field ttlMs:ms'],
    ['expiresAtMs', 1.8e12, '--expires-field expiresAtMs:ms'],
    ['Valid Until', '2027-01-15T08:00Z', "--expires-field 'Valid Until'"],
    ['expireAt', { $date: '2027-01-15T08:00Z' }, "--expires-field 'expireAt.$date'"],
  ])('such as %s with %j stops the import, which suggests %s', async (name, value, option) => {
    const records = [
      { id: 0, [name]: -1 },
      { id: 1, [name]: value },
    ];
    expect(await check(records)).toMatch(/^line 2: /);
    expect(await check(records, { ttlMs: 5 })).toContain(`give ${option}`);
    expect(await check(records, {}, { ignoreExpiry: true })).toBe('ok');
  });

  test('stops the import after any number of other fields, and beside a nested value', async () => {
    const others = Array.from({ length: 500 }, (_, id) => ({ id, [`exp_${id}`]: '' }));
    expect(await check([...others, { id: -1, ttl: 5 }])).toMatch(/^line 501: /);
    expect(await check([{ id: 1, a: { b: 1, ttl: 5 } }], { valueField: ['a', 'b'] })).toContain(
      'a.ttl:s',
    );
  });

  test('does not stop it if the field holds no expiry, or the record has another', async () => {
    expect(await check('id,ttl,expired,bottles\n1,-1,no,2\n2,,yes,3\n')).toBe('ok');
    const expiryFields = [ttl('ttl:s')];
    expect(await check('id,TTL\n1,5\n2,-1\n', { expiryFields })).toBe('ok');
    const card = { id: 1, ttl: 5, card_expiry: '12/29' };
    expect(await check([card], { expiryFields })).toBe('ok');
    expect(await check([card, { id: 2, expiration: 2e9 }], { expiryFields })).toMatch(/^line 2: /);
  });
});

test('an expiry option needs its field in some record of a file, even the last', async () => {
  const plan = { expiryFields: [ttl('left:s')] };
  const many = Array.from({ length: 600 }, (_, id) => ({ id, text: 'x'.repeat(1_000) }));
  expect(await check(many, plan)).toContain('--ttl-field left:s: no record has that field');
  expect(await check([...many, { id: -1, left: 5 }], plan)).toBe('ok');
  expect(await check('', plan)).toBe('ok');
});

test('an import fails if its file has grown since it was checked', () => {
  writeFileSync(path, 'id\n1\n');
  const input = openInput(path, '');
  input.chunks.on('error', () => {}).destroy();
  requireUnchanged(input);
  appendFileSync(path, '1\n');
  expect(() => requireUnchanged(input)).toThrow('changed during the import');
});
