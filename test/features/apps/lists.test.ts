import { describe, expect, test } from 'vitest';
import { KeyvQuorate } from '../../../src/adapters/keyv.js';
import { INVALID, sharedStore } from '../../support/shared-store.js';

const at = sharedStore();

/** Keyv 6 gets these methods by reading `capabilities`. */
function createKeyv6Adapter() {
  const adapter = new KeyvQuorate(at.kv);
  expect(adapter.capabilities).toBeUndefined();
  return adapter as KeyvQuorate & Record<'setMany' | 'deleteMany', (list: never) => unknown>;
}

/** Each call that takes a list, with the field that its error names. */
const CALLS: [name: string, field: string, call: (list: never) => unknown][] = [
  ['getMany', 'keys', (list) => at.kv.getMany(list)],
  ['putMany', 'entries', (list) => at.kv.putMany(list)],
  ['batch', 'operations', (list) => at.kv.batch(list)],
  ['snapshot', 'keys', (list) => at.kv.snapshot(list)],
  ['the result of atomic', 'update', (list) => at.kv.atomic(['a', 'b'], () => list)],
  ['saga', 'steps', (list) => at.kv.saga('s', list)],
  ['stream.append', 'events', (list) => at.kv.stream('s').append(list)],
  ['tx.getMany', 'keys', (list) => at.kv.transaction((tx) => tx.getMany(list))],
  ['tx.append', 'events', (list) => at.kv.transaction((tx) => tx.append(at.kv.stream('s'), list))],
  ['transaction().append', 'events', (list) => at.kv.transaction().append(at.kv.stream('s'), list)],
  ['getMany of keyv', 'keys', (list) => createKeyv6Adapter().getMany(list)],
  ['setMany of keyv', 'entries', (list) => createKeyv6Adapter().setMany(list)],
  ['deleteMany of keyv', 'keys', (list) => createKeyv6Adapter().deleteMany(list)],
  ['store.connect', 'nodes', (list) => at.store.connect({ nodes: list })],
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
  await at.kv.putMany(new Map([['ab', '1']]));
  expect(await at.kv.getMany(new Set(['ab']).values())).toEqual(['1']);
});
