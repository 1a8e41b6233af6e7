// Replays the calls and responses that were recorded from each release (wire.txt):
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
import { readReleased, RELEASES } from './releases.js';
import { openLink, startRelay, type Caller, type Relay } from './relay.js';
import { ReleasedWire, type Form } from './wire-form.js';

describe.each(RELEASES)('with the recorded messages of release %s', (release) => {
  const wire = new ReleasedWire(readReleased(release, 'quorate.proto'));
  const exchanges = readExchanges(readReleased(release, 'wire.txt'));
  const greetingOn = (service: Exchange['service']): Exchange =>
    exchanges.find((each) => each.service === service && each.name === 'greeting') as Exchange;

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
      relay = await startRelay(await node.listen(), callerOf(wire, greetingOn('Peer'), release));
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
      // Today's SDK adds its features to the hello (`knows`), which released nodes ignore. The
      // proto file of 0.1.0 lacks that field, so decoding drops it.
      const added = service === 'Kv' && release !== '0.1.0' ? { knows: ['key-groups'] } : {};
      expect(node.hellos.get(service)).toEqual({ ...hello, ...added });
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

test.each(RELEASES)(
  "today's SDK sends the ping of release %s, and understands its response",
  async (release) => {
    const wire = new ReleasedWire(readReleased(release, 'quorate.proto'));
    const exchanges = readExchanges(readReleased(release, 'wire.txt'));
    const named = (name: string): Exchange =>
      exchanges.find((each) => each.service === 'Kv' && each.name === name) as Exchange;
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
  },
);

/** Describes the node that sent the recorded hello, so that the relay can connect in its name. */
function callerOf(wire: ReleasedWire, { sent }: Exchange, release: string): Caller {
  const hello = wire.decode('CallFrame', sent)['hello'] as Form;
  return {
    nodeId: String(hello['node_id']),
    release,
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
