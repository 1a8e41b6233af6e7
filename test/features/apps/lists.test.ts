// Strings and byte arrays are iterable, so a method that takes a list could mistake one key for a
// list of characters. Every such method must refuse them.

import { describe, expect, test } from 'vitest';
import { KeyvQuorate } from '../../../src/adapters/keyv.js';
import { INVALID, sharedStore } from '../../support/shared-store.js';

const shared = sharedStore();

/** The adapter adds the bulk methods of keyv 6 when `capabilities` is read, as keyv 6 does. */
function createKeyv6Adapter() {
  const adapter = new KeyvQuorate(shared.kv);
  expect(adapter.capabilities).toBeUndefined();
  return adapter as KeyvQuorate & Record<'setMany' | 'deleteMany', (list: never) => unknown>;
}

/** Each call that takes a list, with the field that its error names. */
const CALLS: [name: string, field: string, call: (list: never) => unknown][] = [
  ['getMany', 'keys', (list) => shared.kv.getMany(list)],
  ['putMany', 'entries', (list) => shared.kv.putMany(list)],
  ['batch', 'operations', (list) => shared.kv.batch(list)],
  ['snapshot', 'keys', (list) => shared.kv.snapshot(list)],
  ['the result of atomic', 'update', (list) => shared.kv.atomic(['a', 'b'], () => list)],
  ['saga', 'steps', (list) => shared.kv.saga('s', list)],
  ['stream.append', 'events', (list) => shared.kv.stream('s').append(list)],
  ['tx.getMany', 'keys', (list) => shared.kv.transaction((tx) => tx.getMany(list))],
  [
    'tx.append',
    'events',
    (list) => shared.kv.transaction((tx) => tx.append(shared.kv.stream('s'), list)),
  ],
  [
    'transaction().append',
    'events',
    (list) => shared.kv.transaction().append(shared.kv.stream('s'), list),
  ],
  ['getMany of keyv', 'keys', (list) => createKeyv6Adapter().getMany(list)],
  ['setMany of keyv', 'entries', (list) => createKeyv6Adapter().setMany(list)],
  ['deleteMany of keyv', 'keys', (list) => createKeyv6Adapter().deleteMany(list)],
  ['store.connect', 'nodes', (list) => shared.store.connect({ nodes: list })],
];

describe.each([
  ['a string', 'ab'],
  ['an empty string', ''],
  ['a String object', Object('ab') as unknown],
  ['a Buffer', Buffer.from('ab')],
  ['an empty Uint8Array', new Uint8Array()],
])('%s is refused as the list', (_, list) => {
  test.each(CALLS)('of %s', async (_name, field, call) => {
    await expect(async () => call(list as never)).rejects.toMatchObject({ ...INVALID, field });
  });
});

test('a list of keys may be any other iterable', async () => {
  await shared.kv.putMany(new Map([['ab', '1']]));
  expect(await shared.kv.getMany(new Set(['ab']).values())).toEqual(['1']);
});
