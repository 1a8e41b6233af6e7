import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { expect, test } from 'vitest';
import type { Peer } from '../../../src/io/messages/peer.js';
import { createWorld, placementOf } from './fixture.js';

function isHashTable(object: unknown): boolean {
  setFlagsFromString('--allow-natives-syntax');
  const isFast = runInNewContext('%HasFastProperties(object)', { object }) as boolean;
  setFlagsFromString('--no-allow-natives-syntax');
  return !isFast;
}

test('the context that every request reads is not a hash table', () => {
  const { coordinator } = createWorld({
    placement: placementOf([{ id: 'n1', zone: 'a' }], () => [0]),
    peerOf: () => ({ connected: true }) as Peer,
  });
  expect(isHashTable(Reflect.get(coordinator, 'context'))).toBe(false);
});
