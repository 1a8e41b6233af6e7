// The coordinator checks deadlines with a timer, so a replica's answer can arrive after the
// deadline but before the timeout has been reported.
//
// A request collects the responses to its client in `answers`, and a response without a `code` is a
// success. The `outcome` of a failure is `none` if the request certainly had no effect, and
// otherwise `unknown`.

import { expect, test } from 'vitest';
import { headerOf } from '../../../src/core/records/record.js';
import type { ApplyResponse, ReadResponse } from '../../../src/io/messages/peer.js';
import { createWorld, getOf, placementOf, putOf, recordAt, type TestOperation } from './fixture.js';
import { ScriptedPeer } from './scripted-peer.js';

const NODES = ['n1', 'n2', 'n3'].map((id) => ({ id, zone: 'a' }));
const RECORD = recordAt('k', 'v', 0);

/**
 * Two of three replicas answer. The second does so after the deadline, before the timer has
 * noticed it.
 */
function answeredLate(operation: TestOperation, answer: ApplyResponse | ReadResponse): void {
  const peers = new Map(NODES.map(({ id }) => [id, new ScriptedPeer(id)]));
  const { coordinator, time } = createWorld({
    placement: placementOf(NODES, () => [0, 1, 2]),
    peerOf: (id) => peers.get(id) as ScriptedPeer,
  });
  coordinator.execute(operation);
  const [first, second] = [...peers.values()].filter(({ waiting }) => waiting.length > 0);
  first?.answer(answer);
  time.clock.monotonicMs = () => operation.deadlineMs;
  second?.answer(answer);
}

test('a write does not count an answer that arrives after its deadline', () => {
  const put = putOf('k', RECORD);
  answeredLate(put, { kind: 'applied' });
  expect(put.answers).toMatchObject([{ code: 'TIMED_OUT', outcome: 'unknown' }]);
});

test.each(['QUORUM', 'LINEARIZABLE'] as const)(
  'a read at %s does not count an answer that arrives after its deadline',
  (level) => {
    const get = getOf('k', { level });
    answeredLate(get, { kind: 'found', header: headerOf(RECORD), record: RECORD });
    expect(get.answers).toMatchObject([{ code: 'TIMED_OUT', outcome: 'none' }]);
  },
);
