import { describe, expect, test, vi } from 'vitest';
import { KvError } from '../../../src/core/errors.js';
import type { AcceptGuard } from '../../../src/core/paxos/accept-guard.js';
import { hashKey, type KeyHash } from '../../../src/core/cluster/key-groups.js';
import { headerOf } from '../../../src/core/records/record.js';
import type {
  ApplyResponse,
  ApplyCall,
  ApplySource,
  Incarnations,
  Peer,
  PeerEvents,
  PrepareResponse,
  PrepareCall,
  ReadResponse,
  ReadCall,
  ReplicaFailure,
  ReplicaPage,
  ReplicaScan,
} from '../../../src/io/messages/peer.js';
import type { ChannelBounds } from '../../../src/wire/channel/call-table.js';
import { recordOf, text } from '../../support/fake-node.js';
import { CLUSTER_IDENTITY, type WithContractFixture, type ContractFixture } from './fixture.js';

const EMPTY = new Uint8Array(0);
const SIXTEEN_BYTES = Buffer.from('of sixteen bytes');
const PING = { from: 'n2', gossipUpdates: [] };
const LATER_INCARNATIONS: Incarnations = {
  incarnation: Uint8Array.from(text('22345678')),
  known: [{ nodeId: 'n3', incarnation: Uint8Array.from(text('32345678')) }],
};

type Answer = ApplyResponse | ReadResponse | PrepareResponse;

/** A call that can be sent as a write, a read or a prepare. It collects its responses. */
class Call implements ApplyCall, ReadCall, PrepareCall {
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly record: Uint8Array;
  readonly source: ApplySource = 'write';
  readonly horizon: Uint8Array = EMPTY;
  readonly guard: AcceptGuard | undefined = undefined;
  readonly ballot = SIXTEEN_BYTES;
  readonly above: Uint8Array = EMPTY;
  readonly known: Uint8Array = EMPTY;
  readonly placementVersion = 7;
  readonly traceparent = Buffer.alloc(25, 5);
  readonly answers: [slot: number, answer: Answer][] = [];

  constructor(
    readonly name: string,
    readonly deadlineMs: number,
    fields: Partial<Pick<Call, 'record' | 'source' | 'horizon' | 'guard' | 'above' | 'known'>> = {},
    readonly onAnswer: (answer: Answer) => void = () => {},
  ) {
    this.key = text(name);
    this.keyHash = hashKey(this.key, false);
    this.record = recordOf(name, 'v', 5);
    Object.assign(this, fields);
  }

  onApplied(slot: number, answer: ApplyResponse): void {
    this.#answered(slot, answer);
  }

  onRead(slot: number, answer: ReadResponse): void {
    this.#answered(slot, answer);
  }

  onPrepared(slot: number, answer: PrepareResponse): void {
    this.#answered(slot, answer);
  }

  #answered(slot: number, answer: Answer): void {
    this.answers.push([slot, answer]);
    this.onAnswer(answer);
  }
}

/** The contract of the peer port, through which a node calls another node's replica. */
export function describePeer(name: string, withFixture: WithContractFixture): void {
  describe(name, () => {
    test('carries the guard of an accept', () =>
      withFixture(async (fixture) => {
        const peer = await connect(fixture);
        const base = headerOf(recordOf('k', 'v', 4));
        const guards = [
          { decisionKey: undefined, base: EMPTY, horizon: EMPTY, seenCommit: 0 },
          { decisionKey: undefined, base, horizon: SIXTEEN_BYTES, seenCommit: 2 ** 45 },
          { decisionKey: text('decision'), base, horizon: EMPTY, seenCommit: 1 },
        ];
        for (const guard of guards) {
          const accept = createCall(fixture, 'k', { source: 'accept', guard });
          peer.apply(accept, 0);
          await fixture.until(() => accept.answers.length > 0);
        }
        expect(fixture.replica.applied.map(({ guard }) => guard)).toEqual(guards);
      }));

    test('carries the steps of a staged commit', () =>
      withFixture(async (fixture) => {
        const peer = await connect(fixture);
        const guard = { decisionKey: undefined, base: EMPTY, horizon: EMPTY, seenCommit: 2 ** 45 };
        const steps = [
          { source: 'stage', guard },
          { source: 'release' },
          { source: 'drop' },
        ] as const;
        for (const step of steps) {
          const call = createCall(fixture, step.source, step);
          peer.apply(call, 0);
          await fixture.until(() => isApplied(call));
          const { key, record, placementVersion } = call;
          expect(fixture.replica.applied.at(-1)).toMatchObject({
            ...step,
            key,
            record,
            placementVersion,
          });
        }
      }));

    test.each([
      [
        'carries the version of a stage in a promise',
        { staged: SIXTEEN_BYTES },
        { staged: SIXTEEN_BYTES },
      ],
      [
        'fails a promise whose stage version is truncated',
        { staged: text('short') },
        { kind: 'failed' },
      ],
      [
        'carries the restart flag in a promise',
        { hasRestarted: true as const },
        { hasRestarted: true },
      ],
    ])('%s', (_, fields, answer) =>
      withFixture(async (fixture) => {
        fixture.replica.prepare = (call, slot) =>
          queueMicrotask(() => call.onPrepared(slot, { kind: 'promised', ...fields }));
        const call = createCall(fixture, 'k');
        (await connect(fixture)).prepare(call, 0);
        await fixture.until(() => call.answers.length > 0);
        expect(call.answers).toMatchObject([[0, answer]]);
      }),
    );

    test.each([
      { isBelowMajority: false, mayGoBack: false },
      { isBelowMajority: true, mayGoBack: false },
      { isBelowMajority: true, mayGoBack: true },
    ])(
      'carries isBelowMajority: $isBelowMajority and mayGoBack: $mayGoBack in a read and a scan',
      (strength) =>
        withFixture(async (fixture) => {
          const peer = await connect(fixture);
          const { calls } = vi.spyOn(fixture.replica, 'read').mock;
          const call = Object.assign(createCall(fixture, 'k'), strength);
          peer.read(call, 0, 'record');
          const range = { gte: text('a'), lt: text('z'), reverse: false, limit: 1, maxBytes: 1 };
          const partitions = Buffer.alloc(32, 1);
          const scan = {
            ...range,
            partitions,
            whole: partitions,
            asDigest: false,
            placementVersion: 1,
          };
          await peer.scan({ ...scan, ...strength }, call.deadlineMs);
          await fixture.until(() => call.answers.length > 0);
          const received = [calls[0]?.[0], fixture.replica.scans[0]];
          expect(
            received.map((one) => ({
              isBelowMajority: one?.isBelowMajority === true,
              mayGoBack: one?.mayGoBack === true,
            })),
          ).toEqual([strength, strength]);
        }),
    );

    test('carries writes, reads, prepares and their responses unchanged', () =>
      withFixture(async (fixture) => {
        const { replica } = fixture;
        const peer = await connect(fixture);
        const record = recordOf('k', 'v', 5);
        const copy = createCall(fixture, 'k', { record, source: 'copy', horizon: SIXTEEN_BYTES });
        peer.apply(copy, 3);
        await fixture.until(() => copy.answers.length > 0);
        expect(copy.answers).toEqual([[3, { kind: 'applied' }]]);
        const { key, keyHash, source, horizon, placementVersion, traceparent } = copy;
        const given = { key, keyHash, record, source, horizon, placementVersion, traceparent };
        expect(replica.applied[0]).toMatchObject(given);

        const older = createCall(fixture, 'k', { record: recordOf('k', 'v', 4) });
        peer.apply(older, 0);
        const header = headerOf(record);
        await fixture.until(() => older.answers.length > 0);
        expect(older.answers).toEqual([[0, { kind: 'kept', header }]]);

        replica.horizon = SIXTEEN_BYTES;
        const reads = [
          createCall(fixture, 'k'),
          createCall(fixture, 'k'),
          createCall(fixture, 'absent'),
        ];
        reads.forEach((read, i) => peer.read(read, i, i === 1 ? 'header' : 'record'));
        await fixture.until(() => reads.every(({ answers }) => answers.length > 0));
        expect(reads.flatMap(({ answers }) => answers)).toEqual([
          [0, { kind: 'found', header, record, horizon: SIXTEEN_BYTES }],
          [1, { kind: 'found', header, horizon: SIXTEEN_BYTES }],
          [2, { kind: 'absent', horizon: SIXTEEN_BYTES }],
        ]);

        const ballot = createCall(fixture, 'k', { above: SIXTEEN_BYTES, known: header });
        peer.prepare(ballot, 1);
        await fixture.until(() => ballot.answers.length > 0);
        expect(ballot.answers).toEqual([
          [1, { kind: 'promised', header, horizon: SIXTEEN_BYTES, record: undefined }],
        ]);
        expect(replica.ballots).toEqual([{ ballot: ballot.ballot, above: SIXTEEN_BYTES }]);
      }));

    test('carries scans, pings and RPCs unchanged', () =>
      withFixture(async (fixture) => {
        const { replica } = fixture;
        const peer = await connect(fixture);
        const deadlineMs = deadlineIn(fixture, 5_000);
        const scan: ReplicaScan = {
          gte: text('a'),
          lt: text('z'),
          reverse: true,
          limit: 7,
          maxBytes: 1_000,
          partitions: Buffer.alloc(32, 0xaa),
          whole: Buffer.alloc(32, 0x0f),
          asDigest: false,
          placementVersion: 3,
        };
        const page: ReplicaPage = {
          kind: 'page',
          entries: [{ key: text('b'), record: recordOf('b', '1', 1) }],
          scannedTo: text('d'),
          corrupt: [text('bad')],
        };
        replica.page = page;
        expect(await peer.scan(scan, deadlineMs)).toEqual(page);
        expect(replica.scans).toEqual([scan]);

        const rumour = { nodeId: 'n3', address: 'h:3', generation: 7, status: 'suspect' } as const;
        replica.gossipUpdates = [rumour];
        const pong = await peer.ping({ from: 'n2', gossipUpdates: [rumour] }, deadlineMs);
        expect(pong).toMatchObject({ kind: 'pong', nodeId: 'n1', gossipUpdates: [rumour] });
        expect(replica.pings).toEqual([{ from: 'n2', gossipUpdates: [rumour] }]);

        const self = { incarnation: Uint8Array.from(text('12345678')), commitCounter: 5 };
        replica.reply = { kind: 'reply', state: 'refilling', ...self, remembers: self };
        const request = { nodeId: 'n2', ...self };
        expect(await peer.callRpc('introduce', request, deadlineMs)).toEqual(replica.reply);
        expect(replica.asked).toEqual([{ kind: 'introduce', request }]);
      }));

    test('passes on the failure of a replica unchanged', () =>
      withFixture(async (fixture) => {
        const { replica } = fixture;
        const peer = await connect(fixture);
        for (const kind of ['refused', 'failed'] as const) {
          const failure: ReplicaFailure = { kind, code: 'STORE_FAILED', message: `${kind} it` };
          replica.failure = { ...failure, promised: SIXTEEN_BYTES };
          const calls = ['a', 'b', 'c'].map((key) => createCall(fixture, key)) as [
            Call,
            Call,
            Call,
          ];
          peer.apply(calls[0], 0);
          peer.read(calls[1], 0, 'header');
          peer.prepare(calls[2], 0);
          await fixture.until(() => calls.every(({ answers }) => answers.length > 0));
          expect(calls.flatMap(({ answers }) => answers)).toEqual(
            calls.map(() => [0, replica.failure]),
          );
          replica.failure = failure;
          expect(await peer.ping(PING, deadlineIn(fixture, 5_000))).toEqual(failure);
        }
      }));

    test('never answers synchronously, and reports a call as not sent if there is no connection', () =>
      withFixture(async (fixture) => {
        const { peer, isConnected } = open(fixture);
        const early = createCall(fixture, 'early');
        peer.apply(early, 0);
        expect(early.answers).toEqual([]);
        await fixture.until(() => early.answers.length > 0 && isConnected());
        expect(early.answers).toMatchObject([[0, { kind: 'unreachable', code: 'UNAVAILABLE' }]]);
        const call = createCall(fixture, 'k');
        peer.apply(call, 0);
        expect(call.answers).toEqual([]);
        await fixture.until(() => call.answers.length > 0);
        await drainNetwork(fixture, peer);
        expect(call.answers).toHaveLength(1);
        expect(fixture.replica.applied.map(({ key }) => key)).toEqual([call.key]);
      }));

    test('delivers a call at most once if connections break, and never a call that it reports as not sent', () =>
      withFixture(async (fixture) => {
        const { peer, eventLog, isConnected } = open(fixture);
        const { applied } = fixture.replica;
        const sent: Call[] = [];
        await fixture.until(isConnected);
        for (const arrivals of [0, 1, 10]) {
          eventLog.length = 0;
          const before = applied.length;
          const calls = Array.from({ length: 10 }, (_, i) =>
            createCall(fixture, `${arrivals}/${i}`),
          );
          for (const call of calls) peer.apply(call, 0);
          await fixture.until(() => applied.length >= before + arrivals);
          fixture.cut();
          await fixture.until(() => calls.every(({ answers }) => answers.length > 0));
          await fixture.until(() => eventLog.includes('connected'));
          sent.push(...calls);
        }
        await drainNetwork(fixture, peer);
        for (const call of sent) {
          const arrivals = applied.filter(({ key }) => Buffer.compare(key, call.key) === 0).length;
          expect(call.answers).toHaveLength(1);
          const [, { kind }] = call.answers[0] as [number, Answer];
          expect(['applied', 'failed', 'unreachable']).toContain(kind);
          if (kind === 'applied') expect(arrivals).toBe(1);
          else expect(arrivals).toBeLessThanOrEqual(kind === 'unreachable' ? 0 : 1);
        }
      }));

    test('gives the node an earlier deadline than the caller has, so that the response arrives in time', () =>
      withFixture(async (fixture) => {
        const { replica, nodeClock } = fixture;
        const peer = await connect(fixture);
        replica.hold = true;
        for (const [timeoutMs, headStartMs] of [
          [5_000, 20],
          [100, 10],
        ] as const) {
          const call = new Call('k', deadlineIn(fixture, timeoutMs));
          peer.apply(call, 0);
          await fixture.until(() => replica.held.length > 0);
          const leftMs = (replica.held[0]?.deadlineMs ?? 0) - nodeClock.monotonicMs();
          expect(leftMs).toBeLessThanOrEqual(timeoutMs - headStartMs);
          expect(leftMs).toBeGreaterThan(-60_000);
          replica.release();
        }
      }));

    test('fails a call at its deadline, and ignores a later response', () =>
      withFixture(async (fixture) => {
        const { replica, callerClock } = fixture;
        const peer = await connect(fixture);
        replica.hold = true;
        const call = new Call('k', deadlineIn(fixture, 60));
        peer.apply(call, 0);
        await fixture.until(() => call.answers.length > 0 && replica.held.length > 0);
        expect(callerClock.monotonicMs()).toBeGreaterThanOrEqual(call.deadlineMs);
        expect(call.answers).toMatchObject([[0, { kind: 'failed', code: 'TIMED_OUT' }]]);
        replica.release();
        await drainNetwork(fixture, peer);
        expect(call.answers).toHaveLength(1);
      }));

    test('does not send a call whose deadline has passed', () =>
      withFixture(async (fixture) => {
        const peer = await connect(fixture);
        const call = new Call('k', deadlineIn(fixture, 0));
        peer.apply(call, 0);
        await fixture.until(() => call.answers.length > 0);
        expect(call.answers).toMatchObject([[0, { kind: 'unreachable', code: 'TIMED_OUT' }]]);
        await drainNetwork(fixture, peer);
        expect(fixture.replica.applied).toEqual([]);
      }));

    test('refuses calls beyond its limits of calls and bytes, and accepts calls again once there is room', () =>
      withFixture(async (fixture) => {
        const { replica } = fixture;
        const { peer, isConnected } = open(fixture, {}, { calls: 3, bytes: 10_000 });
        await fixture.until(isConnected);
        replica.hold = true;
        const large = recordOf('large', 'x'.repeat(20_000), 5);
        for (const taken of [
          ['a', 'b', 'c'].map((key) => createCall(fixture, key)),
          // A single call is accepted even if it exceeds the limit of bytes.
          [createCall(fixture, 'large', { record: large })],
        ]) {
          for (const call of taken) peer.apply(call, 0);
          const refused = createCall(fixture, 'refused');
          peer.apply(refused, 0);
          expect(refused.answers).toEqual([]);
          await fixture.until(() => refused.answers.length > 0);
          expect(refused.answers).toMatchObject([[0, { kind: 'unreachable', code: 'OVERLOADED' }]]);
          await fixture.until(() => replica.held.length === taken.length);
          replica.release();
          await fixture.until(() => taken.every(isApplied));
        }
        await drainNetwork(fixture, peer);
        expect(replica.applied).toHaveLength(4);
      }));

    test('reports the state of the other node before each connection opens', () =>
      withFixture(async (fixture) => {
        const { peer, eventLog } = open(fixture);
        const greeting = [
          `greeted by ${CLUSTER_IDENTITY}`,
          'in 12345678',
          'commits 9',
          'connected',
        ].map((event, i) => `${event}${i === 3 ? '' : ', not connected'}`);
        await fixture.until(() => eventLog.length === 4);
        expect(eventLog.splice(0)).toEqual(greeting);
        fixture.cut();
        await fixture.until(() => eventLog.length === 4);
        expect(eventLog.splice(0)).toEqual(greeting);
        expect(await peer.ping(PING, deadlineIn(fixture, 5_000))).toMatchObject({ kind: 'pong' });
      }));

    test('reports no events of a node that it has refused, and reconnects later', () =>
      withFixture(async (fixture) => {
        let refusals = 0;
        let isRefused = true;
        const { peer, eventLog, isConnected } = open(fixture, {
          onGreeted() {
            if (!isRefused) return undefined;
            refusals++;
            return new KvError('WRONG_CLUSTER', 'it belongs to another cluster');
          },
        });
        await fixture.until(() => refusals > 0);
        const call = createCall(fixture, 'k');
        peer.apply(call, 0);
        await fixture.until(() => call.answers.length > 0);
        expect(call.answers).toMatchObject([[0, { kind: 'unreachable' }]]);
        expect(eventLog).toEqual([]);
        isRefused = false;
        await fixture.skipAhead();
        await fixture.until(isConnected);
        expect(eventLog).toContain('connected');
      }));

    test('reports a new incarnation before its responses, and then drops those of the old incarnation', () =>
      withFixture(async (fixture) => {
        const { replica } = fixture;
        const { peer, eventLog, isConnected } = open(fixture);
        await fixture.until(isConnected);
        replica.hold = true;
        const calls = ['a', 'b'].map((key) =>
          createCall(fixture, key, {}, ({ kind }) => eventLog.push(`${key} ${kind}`)),
        );
        for (const call of calls) peer.apply(call, 0);
        await fixture.until(() => replica.held.length === 2);
        const [before, after] = replica.held.splice(0) as [ApplyCall, ApplyCall];
        before.onApplied(0, { kind: 'applied' });
        replica.incarnations = LATER_INCARNATIONS;
        replica.commitCounter = 2 ** 40;
        after.onApplied(0, { kind: 'applied' });
        await fixture.until(() => calls.every(({ answers }) => answers.length > 0));
        const [announcedAt, answerAt] = ['in 22345678', `${nameOf(after)} applied`].map((event) =>
          eventLog.indexOf(event),
        ) as [number, number];
        expect(announcedAt).toBeGreaterThan(0);
        expect(answerAt).toBeGreaterThan(announcedAt);
        expect(eventLog.slice(0, answerAt)).toContain(`commits ${2 ** 40}`);
        // Messages may be reordered. A response of the old incarnation that arrives late is
        // dropped.
        expect(eventLog.slice(announcedAt)).not.toContain(`${nameOf(before)} applied`);
      }));
  });
}

interface Opened {
  readonly peer: Peer;
  /** A description of each event of the peer, in order. */
  readonly eventLog: string[];
  readonly isConnected: () => boolean;
}

function open(
  fixture: ContractFixture,
  events: Partial<PeerEvents> = {},
  bounds?: ChannelBounds,
): Opened {
  const eventLog: string[] = [];
  const logEvent = (what: string): void => {
    eventLog.push(peer.connected ? what : `${what}, not connected`);
  };
  const peer: Peer = fixture.openPeer(
    {
      onGreeted: (identity) => {
        logEvent(`greeted by ${identity}`);
        return undefined;
      },
      onIncarnations: ({ incarnation }) => logEvent(`in ${Buffer.from(incarnation).toString()}`),
      onCommitCounter: (commitCounter) => logEvent(`commits ${commitCounter}`),
      onConnected: () => logEvent('connected'),
      ...events,
    },
    bounds,
  );
  return { peer, eventLog, isConnected: () => peer.connected };
}

async function connect(fixture: ContractFixture): Promise<Peer> {
  const { peer, isConnected } = open(fixture);
  await fixture.until(isConnected);
  return peer;
}

/** Creates a call whose deadline no test reaches. */
function createCall(
  fixture: ContractFixture,
  name: string,
  fields?: ConstructorParameters<typeof Call>[2],
  onAnswer?: (answer: Answer) => void,
): Call {
  return new Call(name, deadlineIn(fixture, 30_000), fields, onAnswer);
}

function deadlineIn({ callerClock }: ContractFixture, timeoutMs: number): number {
  return callerClock.monotonicMs() + timeoutMs;
}

/** Waits until all messages in flight, in both directions, have arrived or are lost. */
async function drainNetwork(fixture: ContractFixture, peer: Peer): Promise<void> {
  await fixture.skipAhead();
  expect(await peer.ping(PING, deadlineIn(fixture, 30_000))).toMatchObject({ kind: 'pong' });
}

function isApplied({ answers }: Call): boolean {
  return answers[0]?.[1].kind === 'applied';
}

function nameOf({ key }: ApplyCall): string {
  return Buffer.from(key).toString();
}
