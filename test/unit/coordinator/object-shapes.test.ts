import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { expect, test } from 'vitest';
import type { Peer } from '../../../src/io/messages/peer.js';
import { createWorld, placementOf } from './fixture.js';

/** Whether V8 stores the object's properties in a hash table, which makes each access slower. */
function isHashTable(object: unknown): boolean {
  setFlagsFromString('--allow-natives-syntax');
  const isFast = runInNewContext('%HasFastProperties(object)', { object }) as boolean;
  setFlagsFromString('--no-allow-natives-syntax');
  return !isFast;
}

test("the coordinator's context, which every request reads, has fast properties in V8", () => {
  const { coordinator } = createWorld({
    placement: placementOf([{ id: 'n1', zone: 'a' }], () => [0]),
    peerOf: () => ({ connected: true }) as Peer,
  });
  expect(isHashTable(Reflect.get(coordinator, 'context'))).toBe(false);
});
