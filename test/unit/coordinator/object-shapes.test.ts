import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { expect, test } from 'vitest';
import type { CoordinatorContext } from '../../../src/coordinator/context.js';
import type * as Reads from '../../../src/coordinator/read-operation.js';
import type { Peer } from '../../../src/io/messages/peer.js';
import { collectGarbage } from '../../support/collect-garbage.js';
import { createWorld, getOf, placementOf } from './fixture.js';

/** V8 sizes a class by its first objects, so the test needs a copy that no other test has used. */
const UNUSED_MODULE = '../../../src/coordinator/read-operation.js?unused';

function isHashTable(object: unknown): boolean {
  setFlagsFromString('--allow-natives-syntax');
  const isFast = runInNewContext('%HasFastProperties(object)', { object }) as boolean;
  setFlagsFromString('--no-allow-natives-syntax');
  return !isFast;
}

test('reads do not become hash tables after full collections between the first ones', async () => {
  const { startRead } = (await import(UNUSED_MODULE)) as typeof Reads;
  const hashTables: boolean[] = [];
  const respond: (() => void)[] = [];
  const read: Peer['read'] = (call, slot) => {
    hashTables.push(isHashTable(call));
    respond.push(() => call.onRead(slot, { kind: 'absent' }));
  };
  const { coordinator } = createWorld({
    placement: placementOf([{ id: 'n1', zone: 'a' }], () => [0]),
    peerOf: () => ({ connected: true, read }) as Peer,
  });
  const context = Reflect.get(coordinator, 'context') as CoordinatorContext;
  const get = (): void => {
    startRead(context, getOf('key'), 0);
    respond.pop()?.();
  };
  for (let i = 0; i < 6; i++) get();
  for (let i = 0; i < 3; i++) await collectGarbage();
  for (let i = 0; i < 2; i++) get();
  expect(hashTables).toEqual(Array(8).fill(false));
  expect(isHashTable(context)).toBe(false);
});
