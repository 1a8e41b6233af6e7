// Replays the calls and responses that were recorded from the latest release (wire.txt):
//
//   PlayedClient -> relay, which is today's server and today's links -> PlayedNode
//
// The relay decodes and encodes every message. If both ends receive what was recorded, today's code
// can replace either end. An `Exchange` is one recorded call with its response.
//
// `wire.call` and `wire.answer` decode a call and a response into plain data (a `Form`), without
// the ids and timeouts that differ each time. A greeting is the hello and the welcome that open a
// channel.

import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import type { Member } from '../../src/core/cluster/placement.js';
import { answersIn, callsIn, readExchanges, type Exchange } from './exchanges.js';
import { PlayedClient, PlayedNode } from './playback.js';
import { LATEST, readReleased } from './releases.js';
import { openLink, startRelay, type Caller, type Relay } from './relay.js';
import { ReleasedWire, type Form } from './wire-form.js';

const wire = new ReleasedWire(readReleased(LATEST, 'quorate.proto'));
const exchanges = readExchanges(readReleased(LATEST, 'wire.txt'));
const greetingOn = (service: Exchange['service']): Exchange =>
  exchanges.find((each) => each.service === service && each.name === 'greeting') as Exchange;
const named = (name: string): Exchange =>
  exchanges.find((each) => each.service === 'Kv' && each.name === name) as Exchange;

describe('with the recorded messages of the latest release', () => {
  describe.each(['Kv', 'Peer'] as const)('on the channel of %s', (service) => {
    // The relay responds to greetings, and to an SDK's pings, without forwarding them.
    const notForwarded = service === 'Kv' ? ['greeting', 'CALL_PING'] : ['greeting'];
    const calls = exchanges.filter(
      (each) => each.service === service && !notForwarded.includes(each.name),
    );
    const greeting = greetingOn(service);
    let node: PlayedNode;
    let relay: Relay;
    let client: PlayedClient;

    beforeAll(async () => {
      node = new PlayedNode(wire, greeting);
      relay = await startRelay(await node.listen(), callerOf(greetingOn('Peer')));
      client = new PlayedClient(wire, service, relay.endpoint);
    });

    afterAll(async () => {
      client.close();
      await relay.close();
      node.close();
    });

    test("today's code sends the recorded hello and the recorded welcome", async () => {
      const welcome = await client.greet(greeting);
      const hello = wire.decode('CallFrame', greeting.sent)['hello'] as Form;
      expect(node.hellos.get(service)).toEqual(hello);
      expect(welcome).toEqual(wire.decode('AnswerFrame', greeting.answered));
    });

    test.each(calls.map((exchange) => [exchange.name, exchange] as const))(
      "today's code forwards %s and its response unchanged",
      async (name, exchange) => {
        node.play(exchange);
        const answers = await client.call(exchange);
        const sent = callsIn(wire, exchange.sent);
        expect(node.arrived.map((call) => wire.call(call))).toEqual(
          sent.map((call) => wire.call(call)),
        );
        const recordedAnswers = answersIn(wire, exchange.answered).map((answer) =>
          wire.answer(answer, name),
        );
        expect(answers.map((answer) => wire.answer(answer, name))).toEqual(recordedAnswers);
      },
    );
  });
});

test("today's SDK sends the ping of the latest release, and understands its response", async () => {
  const ping = named('CALL_PING');
  const node = new PlayedNode(wire, named('greeting'));
  const [link] = await openLink(await node.listen());
  node.play(ping);
  const { wall_ms: wallMs, placement_version: placementVersion } = answersIn(wire, ping.answered)
    .map((answer) => wire.answer(answer, ping.name)['body'] as Form)
    .at(0) as Form;
  expect(await link.ping(/* timeoutMs */ 10_000)).toEqual({
    kind: 'pong',
    wallMs,
    placementVersion,
    quarantined: false,
  });
  expect(node.arrived.map((call) => wire.call(call))).toEqual([{ kind: 'CALL_PING' }]);
  await link.close(/* graceMs */ 0);
  node.close();
});

/** Describes the node that sent the recorded hello, so that the relay can connect in its name. */
function callerOf({ sent }: Exchange): Caller {
  const hello = wire.decode('CallFrame', sent)['hello'] as Form;
  return {
    nodeId: String(hello['node_id']),
    release: LATEST,
    facts: {
      clusterName: String(hello['cluster_name']),
      clusterId: String(hello['cluster_id']),
      clusterIdentity: Buffer.from((hello['cluster_identity'] ?? '') as string, 'base64').toString(
        'hex',
      ),
      knows: (hello['knows'] ?? []) as string[],
      needs: (hello['needs'] ?? []) as string[],
      members: hello['members'] as Member[],
      replicationFactor: Number(hello['replication_factor']),
    },
  };
}
