// A `PeerLink` from n2 to a real gRPC server, n1, whose replica is a fake.
//
// The fake keeps records in a map, and leaves writes unanswered while `hold` is set. It starts with
// the incarnation '12345678' and the commit counter 9, and its pongs have fixed values.
// `recordOf(key, value, n)` has the time n. The number after a call, as in `apply(attempt, 2)`, is
// its slot. Error messages call a horizon `fence`.

import { afterEach, describe, expect, test, vi } from 'vitest';
import { hashKey, type KeyHash } from '../../../src/core/cluster/key-groups.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import type { GossipUpdate } from '../../../src/core/cluster/membership.js';
import { headerOf } from '../../../src/core/records/record.js';
import { systemClock } from '../../../src/io/ports/clock.js';
import type {
  ApplyResponse,
  ApplyCall,
  ApplySource,
  Incarnations,
  PrepareResponse,
  PrepareCall,
  ReadResponse,
  ReadCall,
  ReplicaScan,
} from '../../../src/io/messages/peer.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers, type Timers } from '../../../src/io/ports/timers.js';
import { InjectedFaults, NO_FAULTS } from '../../../src/wire/links/link-faults.js';
import { PeerLink, type PeerLinkOptions } from '../../../src/wire/links/peer-link.js';
import { querySeed } from '../../../src/wire/links/seed.js';
import {
  recordOf,
  startFakeNode,
  text,
  until,
  version,
  welcomeOf,
  type FakeNode,
  type FakeNodeOptions,
} from '../../support/fake-node.js';
import { freePorts } from '../../support/ports.js';

const PING = { from: 'n9', gossipUpdates: [] };

const EMPTY = new Uint8Array(0);

/** Serves as a write or a read, and records each response with its slot. */
class Attempt implements ApplyCall, ReadCall {
  readonly keyHash: KeyHash;
  readonly placementVersion = 7;
  readonly traceparent = new Uint8Array(25);
  readonly applied: [number, ApplyResponse][] = [];
  readonly reads: [number, ReadResponse][] = [];

  constructor(
    readonly key: Uint8Array,
    readonly record: Uint8Array = EMPTY,
    timeoutMs = 5_000,
    readonly source: ApplySource = 'write',
    readonly horizon: Uint8Array = EMPTY,
    readonly deadlineMs = systemClock.monotonicMs() + timeoutMs,
  ) {
    this.keyHash = hashKey(key, /* keyGroups */ false);
  }

  onApplied(slot: number, answer: ApplyResponse): void {
    this.applied.push([slot, answer]);
  }

  onRead(slot: number, answer: ReadResponse): void {
    this.reads.push([slot, answer]);
  }
}

const closers: (() => Promise<void>)[] = [];

afterEach(async () => {
  for (const close of closers.splice(0)) await close();
});

function link(address: string, options: Partial<PeerLinkOptions> = {}): PeerLink {
  const opened = new PeerLink({
    clusterIdentity: () => '',
    faults: NO_FAULTS,
    nodeId: 'n1',
    address,
    selfId: 'n2',
    facts: welcomeOf(),
    limits: DEFAULT_LIMITS,
    clock: systemClock,
    timers: systemTimers,
    random: systemRandom,
    onState: () => {},
    ...options,
  });
  closers.unshift(() => opened.close(0));
  return opened;
}

async function node(options: FakeNodeOptions = {}): Promise<FakeNode> {
  const started = await startFakeNode(options);
  closers.push(() => started.server.close(100));
  return started;
}

async function connectToNode(
  options: Partial<PeerLinkOptions> = {},
  nodeOptions: FakeNodeOptions = {},
): Promise<{ peer: PeerLink; remote: FakeNode }> {
  const remote = await node(nodeOptions);
  const peer = link(remote.endpoint, options);
  await until(() => peer.connected);
  return { peer, remote };
}

test('a node that is stopping asks no seed, and starts no timer for it', async () => {
  const remote = await node();
  const after = vi.fn<Timers['after']>((delayMs, action) => systemTimers.after(delayMs, action));
  const options = {
    address: remote.endpoint,
    selfId: 'n2',
    facts: welcomeOf(),
    limits: DEFAULT_LIMITS,
    clock: systemClock,
    timers: { ...systemTimers, after },
    random: systemRandom,
    clusterIdentity: () => '',
    faults: NO_FAULTS,
  };
  // A seed is a configured address that is asked for members. A stopping node aborts the signal.
  const answer = await querySeed(options, systemClock.monotonicMs() + 5_000, AbortSignal.abort());
  expect(after).not.toHaveBeenCalled();
  expect(answer).toMatchObject({ kind: 'unreachable' });
});

test('a member that was down is dialed as soon as it connects to this node, without waiting for the backoff', async () => {
  const listen = `127.0.0.1:${(await freePorts(1))[0]}`;
  // With these timers, a backoff never ends.
  const never: Timers = { ...systemTimers, after: () => () => {} };
  const back = link(listen, { timers: never });
  await until(() => back.state.reason.includes('refused'));
  await node({ listen });
  // Every fake node calls itself n1. Relabel the link as one to n2, which then connects to `own`.
  const own = await node({ links: [Object.assign(back, { nodeId: 'n2' })] });
  link(own.endpoint);
  await until(() => back.connected);
  expect(back.state.kind).toBe('connected');
});

describe('a replica over the wire', () => {
  test('applies a record as it was given', async () => {
    const { peer, remote } = await connectToNode();
    const attempt = new Attempt(text('k'), recordOf('k', 'v', 5));
    peer.apply(attempt, 2);
    expect(attempt.applied).toEqual([]);
    await until(() => attempt.applied.length > 0);
    expect(attempt.applied).toEqual([[2, { kind: 'applied' }]]);
    expect(remote.replica.applied[0]).toMatchObject({
      key: text('k'),
      keyHash: hashKey(text('k'), false),
      record: attempt.record,
      source: 'write',
      placementVersion: 7,
      traceparent: Buffer.alloc(25),
    });
  });

  test('reports the newer record that it keeps', async () => {
    const { peer, remote } = await connectToNode();
    const newer = recordOf('k', 'newer', 9);
    remote.replica.records.set('k', newer);
    const attempt = new Attempt(
      text('k'),
      recordOf('k', 'older', 5),
      /* timeoutMs */ 5_000,
      'copy',
    );
    peer.apply(attempt, 0);
    await until(() => attempt.applied.length > 0);
    expect(attempt.applied).toEqual([[0, { kind: 'kept', header: Buffer.from(headerOf(newer)) }]]);
    expect(remote.replica.applied[0]?.source).toBe('copy');
  });

  test('reads records, headers and absence', async () => {
    const { peer, remote } = await connectToNode();
    const record = recordOf('k', 'v', 5);
    remote.replica.records.set('k', record);
    const found = new Attempt(text('k'));
    const absent = new Attempt(text('other'));
    peer.read(found, 0, 'record');
    peer.read(found, 1, 'header');
    peer.read(absent, 0, 'record');
    await until(() => found.reads.length === 2 && absent.reads.length === 1);
    const header = Buffer.from(headerOf(record));
    expect(found.reads).toEqual([
      [0, { kind: 'found', header, record }],
      [1, { kind: 'found', header }],
    ]);
    expect(absent.reads).toEqual([[0, { kind: 'absent' }]]);
  });

  test('carries a value of 1 MiB both ways', async () => {
    const { peer } = await connectToNode();
    const record = recordOf('k', 'x'.repeat(1_048_576), 5);
    const attempt = new Attempt(text('k'), record);
    peer.apply(attempt, 0);
    await until(() => attempt.applied.length > 0);
    peer.read(attempt, 0, 'record');
    await until(() => attempt.reads.length > 0);
    const [, answer] = attempt.reads[0] ?? [];
    expect(answer?.kind).toBe('found');
    // Compares the whole buffer at once. A matcher would check a million bytes one by one.
    expect(answer?.kind === 'found' && Buffer.compare(answer.record ?? EMPTY, record)).toBe(0);
  });

  test('serves scans and pings', async () => {
    const { peer, remote } = await connectToNode();
    const request: ReplicaScan = {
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
    remote.replica.page = {
      kind: 'page',
      entries: [
        { key: text('b'), record: recordOf('b', '1', 1) },
        { key: text('c'), record: headerOf(recordOf('c', '2', 2)) },
      ],
      scannedTo: text('d'),
      corrupt: [text('bad')],
    };
    const deadlineMs = systemClock.monotonicMs() + 5_000;
    expect(await peer.scan(request, deadlineMs)).toEqual(remote.replica.page);
    expect(remote.replica.scans).toEqual([request]);
    remote.replica.page = { kind: 'page', entries: [], digest: Buffer.alloc(8, 7), corrupt: [] };
    const digest = await peer.scan({ ...request, asDigest: true }, deadlineMs);
    expect(digest).toEqual(remote.replica.page);
    expect(remote.replica.scans.at(-1)?.asDigest).toBe(true);
    expect(await peer.ping(PING, deadlineMs)).toEqual({
      kind: 'pong',
      nodeId: 'n1',
      wallMs: 1_234,
      hlc: version(77),
      quarantined: true,
      commitCounter: 9,
      incarnation: Uint8Array.from(Buffer.from('12345678')),
      placementVersion: 1,
      gossipUpdates: [],
    });
    expect(peer.roundTripMs).toBeGreaterThan(0);
  });

  test('exchanges gossip with pings', async () => {
    const { peer, remote } = await connectToNode();
    const told: GossipUpdate = {
      nodeId: 'n3',
      address: 'h:3',
      generation: 2 ** 45,
      status: 'suspect',
    };
    const heard: GossipUpdate = { nodeId: 'n4', address: 'h:4', generation: 7, status: 'dead' };
    remote.replica.gossipUpdates = [heard];
    const deadlineMs = systemClock.monotonicMs() + 5_000;
    expect(await peer.ping({ from: 'n2', gossipUpdates: [told] }, deadlineMs)).toMatchObject({
      gossipUpdates: [heard],
    });
    expect(remote.replica.pings).toEqual([{ from: 'n2', gossipUpdates: [told] }]);
  });

  test('returns its horizon with every read, and receives the horizon of a copy', async () => {
    const { peer, remote } = await connectToNode();
    const horizon = Buffer.alloc(16, 3);
    const record = recordOf('k', 'v', 5);
    remote.replica.records.set('k', record);
    remote.replica.horizon = horizon;
    const found = new Attempt(text('k'));
    const absent = new Attempt(text('other'));
    peer.read(found, 0, 'record');
    peer.read(found, 1, 'header');
    peer.read(absent, 0, 'record');
    await until(() => found.reads.length === 2 && absent.reads.length === 1);
    const header = Buffer.from(headerOf(record));
    expect(found.reads).toEqual([
      [0, { kind: 'found', header, record, horizon }],
      [1, { kind: 'found', header, horizon }],
    ]);
    expect(absent.reads).toEqual([[0, { kind: 'absent', horizon }]]);
    const copy = new Attempt(text('k'), recordOf('k', 'w', 6), 5_000, 'copy', horizon);
    peer.apply(copy, 0);
    await until(() => copy.applied.length > 0);
    expect(remote.replica.applied[0]?.horizon).toEqual(horizon);
    const odd = new Attempt(text('k'), recordOf('k', 'x', 7), 5_000, 'copy', text('odd'));
    peer.apply(odd, 0);
    await until(() => odd.applied.length > 0);
    const message = 'fence: 3 bytes, it must be 16, or 0 for none';
    expect(odd.applied).toEqual([[0, { kind: 'refused', code: 'INVALID_ARGUMENT', message }]]);
  });

  test('promises a ballot with its record, or names the ballot that the next one must exceed', async () => {
    const { peer, remote } = await connectToNode();
    const [record, horizon] = [recordOf('k', 'v', 5), Buffer.from('horizon 16 bytes')];
    remote.replica.records.set('k', record);
    const ballot = Buffer.from('ballot: 16 bytes');
    const attempt = new Attempt(text('k'), recordOf('k', 'v', 5), /* timeoutMs */ 5_000, 'accept');
    const prepare = (
      key: string,
      asked: Uint8Array,
      named: Partial<Pick<PrepareCall, 'above' | 'known'>> = {},
    ): Promise<PrepareResponse> =>
      new Promise((resolve) => {
        const { keyHash, deadlineMs, placementVersion, traceparent } = attempt;
        const onPrepared = (_: number, answer: PrepareResponse): void => resolve(answer);
        const call = { keyHash, deadlineMs, placementVersion, traceparent, onPrepared };
        const facts = { ...call, above: EMPTY, known: EMPTY, ...named };
        peer.prepare({ ...facts, key: text(key), ballot: asked }, 0);
      });
    // `above` is a version that the ballot was told to exceed. `known` is the header of a record
    // that the caller has, which the replica then need not send.
    expect(await prepare('k', ballot)).toEqual({ kind: 'promised', record });
    remote.replica.horizon = horizon;
    expect(await prepare('other', ballot, { above: horizon })).toEqual({
      kind: 'promised',
      horizon,
    });
    expect(remote.replica.ballots).toEqual([
      { ballot, above: EMPTY },
      { ballot, above: Uint8Array.from(horizon) },
    ]);
    const header = headerOf(record);
    expect(await prepare('k', ballot, { known: header })).toEqual({
      kind: 'promised',
      header,
      horizon,
    });
    const other = headerOf(recordOf('k', 'other', 5));
    expect(await prepare('k', ballot, { known: other })).toEqual({
      kind: 'promised',
      record,
      horizon,
    });
    const refused = { kind: 'refused', code: 'REFUSED', message: 'promised' } as const;
    remote.replica.failure = { ...refused, promised: horizon };
    expect(await prepare('k', ballot)).toEqual({ ...refused, promised: horizon });
    peer.apply(attempt, 0);
    await until(() => attempt.applied.length > 0);
    expect(attempt.applied).toEqual([[0, { ...refused, promised: horizon }]]);
    expect(remote.replica.applied[0]?.source).toBe('accept');
    const malformed = { kind: 'refused', code: 'INVALID_ARGUMENT' };
    const message = 'version: 3 bytes, a ballot has 16';
    expect(await prepare('k', text('odd'))).toEqual({ ...malformed, message });
    const above = 'above: 3 bytes, it must be 16, or 0 for none';
    expect(await prepare('k', ballot, { above: text('odd') })).toEqual({
      ...malformed,
      message: above,
    });
  });

  test('serves background RPCs, and fails only the RPC whose request or response is invalid', async () => {
    const { peer, remote } = await connectToNode();
    const deadlineMs = systemClock.monotonicMs() + 5_000;
    const self = { incarnation: Uint8Array.from(text('12345678')), commitCounter: 5 };
    expect(await peer.callRpc('introduce', { nodeId: 'n2', ...self }, deadlineMs)).toEqual(
      remote.replica.reply,
    );
    remote.replica.reply = { kind: 'reply', state: 'refilling', ...self, remembers: self };
    expect(await peer.callRpc('introduce', { nodeId: 'n2', ...self }, deadlineMs)).toEqual(
      remote.replica.reply,
    );
    expect(remote.replica.asked[1]).toEqual({
      kind: 'introduce',
      request: { nodeId: 'n2', ...self },
    });
    // One character more than a name may have.
    const probe = { target: 'n'.repeat(301) };
    expect(await peer.callRpc('probe', probe, deadlineMs)).toEqual({
      kind: 'refused',
      code: 'INVALID_ARGUMENT',
      message: 'target: 301 characters, it must have 1 to 300',
    });
    remote.replica.reply = {
      kind: 'reply',
      // Larger than a frame may be.
      keys: [Buffer.alloc(4_200_000)],
      headers: [Buffer.alloc(25)],
      corrupt: [],
      listed: 1,
      committed: EMPTY,
    };
    const keys = { from: 'n2', partition: 0, segments: [1], placementVersion: 1 };
    expect(await peer.callRpc('keys', keys, deadlineMs)).toMatchObject({
      kind: 'refused',
      code: 'INTERNAL',
      message: expect.stringMatching(/^the reply to "keys" has 42\d+ bytes, the limit is /),
    });
    expect(await peer.ping(PING, deadlineMs)).toMatchObject({ kind: 'pong' });
  });
});

describe('the state that a node reports in its frames', () => {
  const LATER: Incarnations = {
    incarnation: Uint8Array.from(text('22345678')),
    known: [{ nodeId: 'n3', incarnation: Uint8Array.from(text('32345678')) }],
  };
  const NO_INJECTED_FAULTS = { dropTo: [], dropFrom: [], delayMs: 0, skewMs: 0 };

  test("is reported before the connection opens and before the frame's answers, incarnations only if they change", async () => {
    const told: string[] = [];
    const { peer, remote } = await connectToNode({
      onIncarnations: ({ incarnation, known }) =>
        told.push(`incarnation ${Buffer.from(incarnation).toString()} knows ${known.length}`),
      onState: ({ kind }) => told.push(kind),
      onCommitCounter: (counter) => told.push(`commit ${counter}`),
    });
    const deadlineMs = systemClock.monotonicMs() + 5_000;
    const ping = async () => told.push((await peer.ping(PING, deadlineMs)).kind);
    await ping();
    remote.replica.incarnations = LATER;
    remote.replica.commitCounter = 2 ** 40;
    await ping();
    await ping();
    expect(told.join(', ')).toBe(
      'incarnation 12345678 knows 0, commit 9, connected, commit 9, pong, ' +
        `incarnation 22345678 knows 1, commit ${2 ** 40}, pong, commit ${2 ** 40}, pong`,
    );
  });

  test('names the incarnation of each answer, even within one event loop turn', async () => {
    const incarnations: string[] = [];
    const { peer, remote } = await connectToNode({
      onIncarnations: ({ incarnation }) => incarnations.push(Buffer.from(incarnation).toString()),
    });
    remote.replica.hold = true;
    class Told extends Attempt {
      override onApplied(): void {
        incarnations.push('answer');
      }
    }
    for (const key of ['a', 'b']) peer.apply(new Told(text(key), recordOf(key, 'v', 5)), 0);
    await until(() => remote.replica.held.length === 2);
    const later = remote.replica.held.pop() as ApplyCall;
    remote.replica.release();
    remote.replica.incarnations = LATER;
    later.onApplied(0, { kind: 'applied' });
    await until(() => incarnations.length === 4);
    expect(incarnations).toEqual(['12345678', 'answer', '22345678', 'answer']);
  });

  test('does not give a queued response a newer incarnation when the node stops', async () => {
    const told: string[] = [];
    const { peer, remote } = await connectToNode({
      onIncarnations: ({ incarnation }) => told.push(Buffer.from(incarnation).toString()),
    });
    remote.replica.hold = true;
    const attempt = new Attempt(text('k'), recordOf('k', 'v', 5));
    peer.apply(attempt, 0);
    await until(() => remote.replica.held.length === 1);
    remote.replica.release();
    remote.replica.incarnations = LATER;
    const closing = remote.server.close(500);
    await until(() => attempt.applied.length === 1);
    expect(attempt.applied).toEqual([[0, { kind: 'applied' }]]);
    expect(told).toEqual(['12345678']);
    await closing;
  });

  test('is held back while a fault drops everything from the node, and reported afterwards', async () => {
    const faults = new InjectedFaults();
    const incarnations: Incarnations[] = [];
    const { peer, remote } = await connectToNode({
      faults,
      onIncarnations: (heard) => incarnations.push(heard),
    });
    faults.settings = { ...NO_INJECTED_FAULTS, dropFrom: ['n1'] };
    remote.replica.incarnations = LATER;
    await peer.ping(PING, systemClock.monotonicMs() + 30);
    expect(incarnations.length).toBe(1);
    faults.settings = NO_INJECTED_FAULTS;
    await peer.ping(PING, systemClock.monotonicMs() + 5_000);
    expect(incarnations[1]).toEqual(LATER);
  });
});

describe('failures of a replica over the wire', () => {
  test('keep the code and message of the replica', async () => {
    const { peer, remote } = await connectToNode();
    const deadlineMs = systemClock.monotonicMs() + 5_000;
    for (const kind of ['refused', 'failed'] as const) {
      remote.replica.failure = { kind, code: 'STORE_FAILED', message: `${kind} it` };
      const attempt = new Attempt(text('k'), recordOf('k', 'v', 5));
      peer.apply(attempt, 0);
      peer.read(attempt, 1, 'header');
      await until(() => attempt.applied.length > 0 && attempt.reads.length > 0);
      expect(attempt.applied).toEqual([[0, remote.replica.failure]]);
      expect(attempt.reads).toEqual([[1, remote.replica.failure]]);
      expect(await peer.ping(PING, deadlineMs)).toEqual(remote.replica.failure);
    }
  });

  test('a timeout leaves the outcome unknown', async () => {
    const { peer, remote } = await connectToNode();
    remote.replica.hold = true;
    const attempt = new Attempt(text('k'), recordOf('k', 'v', 5), /* timeoutMs */ 20);
    peer.apply(attempt, 0);
    await until(() => attempt.applied.length > 0);
    expect(attempt.applied[0]?.[1]).toMatchObject({ kind: 'failed', code: 'TIMED_OUT' });
    remote.replica.release();
    await peer.ping(PING, systemClock.monotonicMs() + 5_000);
    expect(attempt.applied.length).toBe(1);
  });

  test('a broken channel fails sent calls as unknown, and others as unreachable', async () => {
    const { peer, remote } = await connectToNode();
    remote.replica.hold = true;
    const sent = new Attempt(text('k'), recordOf('k', 'v', 5));
    peer.apply(sent, 0);
    await until(() => remote.replica.held.length > 0);
    await remote.server.close(0);
    await until(() => sent.applied.length > 0);
    expect(sent.applied[0]?.[1]).toMatchObject({ kind: 'failed', code: 'UNAVAILABLE' });
    await until(() => !peer.connected);
    const unsent = new Attempt(text('k'), recordOf('k', 'v', 5));
    peer.apply(unsent, 0);
    expect(unsent.applied).toEqual([]);
    await until(() => unsent.applied.length > 0);
    expect(unsent.applied[0]?.[1]).toMatchObject({ kind: 'unreachable', code: 'UNAVAILABLE' });
    expect(peer.state.kind).toBe('connecting');
    expect(peer.state.reason).not.toBe('');
  });

  test('a node of another cluster is refused, with what differs', async () => {
    const remote = await node({ clusterName: 'other' });
    const peer = link(remote.endpoint);
    await until(() => peer.state.kind === 'refused');
    expect(peer.state.reason).toMatch(/"other".*"test".*the names differ/);
    expect(peer.connected).toBe(false);
  });

  test('another node at its address is refused', async () => {
    const remote = await node();
    const peer = link(remote.endpoint, { nodeId: 'n3', selfId: 'n2' });
    await until(() => peer.state.kind === 'refused');
    expect(peer.state.reason).toMatch(/is the address of node n1, not n3/);
  });
});

/** A write whose deadline is only 30 ms away. */
function shortLivedWrite(): Attempt {
  return new Attempt(text('k'), recordOf('k', 'v', 5), 30);
}

describe('injected faults', () => {
  const NO_INJECTED_FAULTS = { dropTo: [], dropFrom: [], delayMs: 0, skewMs: 0 };

  test('calls to a node that is cut off wait for their deadline', async () => {
    const faults = new InjectedFaults();
    const { peer, remote } = await connectToNode({ faults });
    faults.settings = { ...NO_INJECTED_FAULTS, dropTo: ['n1'] };
    const attempt = shortLivedWrite();
    peer.apply(attempt, 0);
    await until(() => attempt.applied.length > 0);
    expect(attempt.applied).toMatchObject([[0, { kind: 'failed', code: 'TIMED_OUT' }]]);
    expect(remote.replica.applied.length).toBe(0);
  });

  test('answers of a node are dropped if everything from it is', async () => {
    const faults = new InjectedFaults();
    const { peer, remote } = await connectToNode({ faults });
    faults.settings = { ...NO_INJECTED_FAULTS, dropFrom: ['n1'] };
    const attempt = shortLivedWrite();
    peer.apply(attempt, 0);
    await until(() => attempt.applied.length > 0);
    expect(attempt.applied).toMatchObject([[0, { kind: 'failed', code: 'TIMED_OUT' }]]);
    expect(remote.replica.records.size).toBe(1);
    faults.settings = NO_INJECTED_FAULTS;
    const healed = new Attempt(text('k'), recordOf('k', 'v', 6));
    peer.apply(healed, 0);
    await until(() => healed.applied.length > 0);
    expect(healed.applied).toEqual([[0, { kind: 'applied' }]]);
  });

  test('the other side drops calls and answers too', async () => {
    const faults = new InjectedFaults();
    const { peer, remote } = await connectToNode({}, { faults });
    faults.settings = { ...NO_INJECTED_FAULTS, dropFrom: ['n2'] };
    const unheard = shortLivedWrite();
    peer.apply(unheard, 0);
    await until(() => unheard.applied.length > 0);
    expect(unheard.applied).toMatchObject([[0, { kind: 'failed', code: 'TIMED_OUT' }]]);
    expect(remote.replica.applied.length).toBe(0);
    faults.settings = { ...NO_INJECTED_FAULTS, dropTo: ['n2'] };
    const unanswered = shortLivedWrite();
    peer.apply(unanswered, 0);
    await until(() => unanswered.applied.length > 0);
    expect(unanswered.applied).toMatchObject([[0, { kind: 'failed', code: 'TIMED_OUT' }]]);
    expect(remote.replica.records.size).toBe(1);
  });

  test('delays hold calls back', async () => {
    const faults = new InjectedFaults();
    const { peer } = await connectToNode({ faults });
    faults.settings = { ...NO_INJECTED_FAULTS, delayMs: 40 };
    const startedMs = systemClock.monotonicMs();
    await peer.ping(PING, startedMs + 5_000);
    // A timer may fire up to 1 ms early.
    expect(systemClock.monotonicMs() - startedMs).toBeGreaterThanOrEqual(39);
  });
});
