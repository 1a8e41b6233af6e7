// Runs the code with which the manual migrates records.

import { readFileSync } from 'node:fs';
import { runInThisContext } from 'node:vm';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { json } from '../../../src/index.js';
import { sharedStore } from '../../support/shared-store.js';

const shared = sharedStore();

/** Runs the first JavaScript block after `heading`, with `scope` in place of its imports. */
async function runBlock(page: string, heading: string, scope: object): Promise<void> {
  const text = readFileSync(`src/client/docs/${page}`, 'utf8');
  const [, code = ''] = /```js\n(.*?)```/s.exec(text.slice(text.indexOf(heading))) ?? [];
  const body = code.replaceAll(/^import .*/gm, '');
  await runInThisContext(`async ({ ${Object.keys(scope).join()} }) => { ${body} }`)(scope);
}

test('the backfill of a renamed field replaces a value that old code has made stale', async () => {
  const { kv } = shared;
  const users = kv.namespace('user/');
  await users.putMany([
    ['old', '{"name":"Ann","id":9007199254740993}'],
    ['stale', '{"name":"Bo","fullName":"Bo"}'],
    ['done', '{"fullName":"Cy"}'],
  ]);
  const oldCode = users.withCodec(json(z.object({ name: z.string() })));
  await oldCode.atomic('stale', (user) => ({ ...user, name: 'Bob' }));
  await runBlock('data-modeling.md', '## Schema migration', { kv, json });
  expect(await users.getMany(['old', 'stale', 'done'])).toEqual([
    '{"name":"Ann","id":9007199254740993,"fullName":"Ann"}',
    '{"name":"Bob","fullName":"Bob"}',
    '{"fullName":"Cy"}',
  ]);
});

test('deleting a key before writing it stores an old record as the schema reads it', async () => {
  const { kv } = shared;
  await kv.put('42', '{"tags":[" a"],"stray":true}');
  const users = kv.withCodec(json(z.object({ tags: z.array(z.string().trim()) })));
  await runBlock('updates.md', '## If a read is not exact', { users });
  await users.atomic('42', (user) => ({ tags: [...user!.tags, 'b'] }));
  expect(await kv.get('42')).toBe('{"tags":["a","b"]}');
});
