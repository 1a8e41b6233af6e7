// V8 sizes a class by its first objects, so no other test of this file may read before this one.

import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { expect, test } from 'vitest';
import type { Peer } from '../../../src/io/messages/peer.js';
import { collectGarbage } from '../../support/collect-garbage.js';
import { createWorld, getOf, placementOf } from './fixture.js';

setFlagsFromString('--allow-natives-syntax');
const isHashTable = runInNewContext('(object) => !%HasFastProperties(object)') as (
  object: unknown,
) => boolean;

test('reads do not become hash tables after full collections between the first ones', async () => {
  const hashTables: boolean[] = [];
  const respond: (() => void)[] = [];
  const read: Peer['read'] = (call, slot) => {
    hashTables.push(isHashTable(call), isHashTable(Reflect.get(call, 'context')));
    respond.push(() => call.onRead(slot, { kind: 'absent' }));
  };
  const { coordinator } = createWorld({
    placement: placementOf([{ id: 'n1', zone: 'a' }], () => [0]),
    peerOf: () => ({ connected: true, read }) as Peer,
  });
  const get = (): void => {
    coordinator.execute(getOf('key'));
    respond.pop()?.();
  };
  for (let i = 0; i < 6; i++) get();
  for (let i = 0; i < 3; i++) await collectGarbage();
  for (let i = 0; i < 2; i++) get();
  expect(hashTables).toEqual(Array(16).fill(false));
});
