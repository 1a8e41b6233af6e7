import { expect, test } from 'vitest';
import {
  checkHello,
  buildClientHello,
  buildNodeHello,
} from '../../../src/wire/messages/handshake.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { welcomeOf } from '../../support/fake-node.js';

const OWN = '00112233445566778899aabbccddeeff';
const OTHER = 'ffeeddccbbaa99887766554433221100';

/** What the receiver n1 knows about its cluster. OWN and OTHER are cluster identities. */
const here = { ...welcomeOf(), clusterIdentity: OWN };

/** Sends the hello to n1. Returns the refusal, or undefined if the hello is accepted. */
function refusalOf(hello: v1.Hello.$Properties, facts = here): string | undefined {
  const arrived = v1.Hello.decode(v1.Hello.encode(hello).finish());
  const refusal = checkHello(arrived, 'n1', facts);
  return refusal && `${refusal.code}: ${refusal.message}`;
}

test('a hello from another cluster with the same name and ids is refused', () => {
  const why = `both are called "test" (${OWN} here, ${OTHER} there)`;
  expect(refusalOf(buildNodeHello('n2', here, () => OTHER))).toBe(
    `WRONG_CLUSTER: node n1 belongs to a different cluster than node n2, though ${why}`,
  );
  expect(refusalOf(buildClientHello(() => OTHER))).toBe(
    `WRONG_CLUSTER: node n1 belongs to a different cluster than the client, though ${why}`,
  );
});

test('a hello is accepted if one side does not know its cluster identity yet', () => {
  expect(refusalOf(buildNodeHello('n2', here))).toBeUndefined();
  expect(refusalOf(buildClientHello())).toBeUndefined();
  expect(
    refusalOf(
      buildNodeHello('n2', here, () => OTHER),
      { ...here, clusterIdentity: '' },
    ),
  ).toBeUndefined();
});

test('a hello has the identity that is known when it is sent', () => {
  let known = '';
  const hello = buildNodeHello('n2', here, () => known);
  expect(refusalOf(hello)).toBeUndefined();
  known = OTHER;
  expect(refusalOf(hello)).toContain('WRONG_CLUSTER');
  known = OWN;
  expect(refusalOf(hello)).toBeUndefined();
});
