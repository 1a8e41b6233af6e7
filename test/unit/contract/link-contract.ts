import { describe, expect, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import { headerOf } from '../../../src/core/records/record.js';
import {
  DEFAULT_CALL_OPTIONS,
  SUCCESS_RESPONSE,
  type CallOptions,
  type Link,
  type LinkState,
  type NodeResponse,
  type NodeCall,
  type NodeScan,
} from '../../../src/io/messages/link.js';
import type { ChannelBounds } from '../../../src/wire/channel/call-table.js';
import { recordOf, text } from '../../support/fake-node.js';
import {
  CLUSTER_IDENTITY,
  WELCOME,
  type WithContractFixture,
  type ContractFixture,
} from './fixture.js';

const EMPTY = new Uint8Array(0);
const SIXTEEN_BYTES = Buffer.from('of sixteen bytes');
const SCAN: NodeScan = {
  kind: 'scan',
  gte: text('a'),
  lt: text('z'),
  reverse: true,
  limit: 5,
  keysOnly: true,
  token: text('s'),
  level: 'QUORUM',
  zone: 'z1',
  timeoutMs: 30_000,
  traceparent: Buffer.alloc(25, 5),
};

type CallFields = Omit<NodeCall, 'onResponse'>;

/** A call that collects its responses. By default, it is a put whose deadline no test reaches. */
class Call implements NodeCall {
  readonly kind: NodeCall['kind'];
  readonly key: Uint8Array;
  readonly record: Uint8Array;
  readonly options: CallOptions;
  readonly fresh: boolean;
  readonly timeoutMs: number;
  readonly answers: NodeResponse[] = [];

  constructor(
    name: string,
    fields: Partial<CallFields> = {},
    readonly onAnswer: () => void = () => {},
  ) {
    this.kind = fields.kind ?? 'put';
    this.key = text(name);
    this.record = fields.record ?? (this.kind === 'get' ? EMPTY : recordOf(name, 'v', 5));
    this.options = fields.options ?? { ...DEFAULT_CALL_OPTIONS, level: 'QUORUM' };
    this.fresh = fields.fresh ?? false;
    this.timeoutMs = fields.timeoutMs ?? 30_000;
  }

  onResponse(answer: NodeResponse): void {
    this.answers.push(answer);
    this.onAnswer();
  }
}

/** The contract of the link port, through which an SDK calls a node. */
export function describeLink(name: string, withFixture: WithContractFixture): void {
  describe(name, () => {
    test('reports the welcome of the node when it opens', () =>
      withFixture(async (fixture) => {
        const { link, states } = open(fixture);
        expect(link.welcome).toBeUndefined();
        await fixture.until(() => states.length > 0);
        expect(states).toEqual([
          { kind: 'open', welcome: WELCOME, roundTripMs: expect.any(Number) as number },
        ]);
        expect(link.welcome).toEqual(WELCOME);
      }));

    test('carries every field of a call and of its answer', () =>
      withFixture(async (fixture) => {
        const { coordinator } = fixture;
        const link = await connect(fixture);
        const options: Required<CallOptions> = {
          level: 'LINEARIZABLE',
          zone: 'zürich',
          receipt: true,
          minVersion: SIXTEEN_BYTES,
          requestId: NO_BYTES,
          expect: text('expectation'),
          traceparent: Buffer.alloc(25, 5),
          add: 7,
          addWithTtl: -8,
          inTurn: true,
          maxLagMs: 200,
          openMs: 30,
          lockAge: true,
          probe: true,
          mayRestamp: true,
          minIsChange: true,
        };
        const record = recordOf('k', 'v', 5);
        const answer: Required<Omit<NodeResponse, 'isUnsent'>> = {
          code: 'NO_QUORUM',
          outcome: 'unknown',
          message: 'too few',
          record,
          shadowingHeader: headerOf(record),
          receipt: { coordinator: 'n1', needed: 2, answered: 1, replicas: [] },
          result: RESULT_CODES.lost,
          version: SIXTEEN_BYTES,
          lockAgeMs: 12,
        };
        for (const kind of ['get', 'put', 'commit'] as const) {
          coordinator.failure = answer;
          const call = new Call('k', { kind, record, options, fresh: true });
          link.send(call);
          await fixture.until(() => call.answers.length > 0);
          expect(call.answers).toEqual([answer]);
          expect(coordinator.executed.at(-1)).toMatchObject({
            kind,
            key: call.key,
            record,
            options,
            fresh: true,
          });
        }
        coordinator.failure = SUCCESS_RESPONSE;
        for (const kind of ['outcome', 'commit-outcome'] as const) {
          const question = {
            ...DEFAULT_CALL_OPTIONS,
            level: options.level,
            requestId: SIXTEEN_BYTES,
          };
          const call = new Call('k', { kind, record: NO_BYTES, options: question });
          link.send(call);
          await fixture.until(() => call.answers.length > 0);
          expect(coordinator.executed.at(-1)).toMatchObject({ kind, options: question });
        }
        // Calls without options take a shortcut. A call with any single option must not take it.
        for (const option of Object.keys(
          DEFAULT_CALL_OPTIONS,
        ) as (keyof typeof DEFAULT_CALL_OPTIONS)[]) {
          const one = { ...DEFAULT_CALL_OPTIONS, level: options.level, [option]: options[option] };
          const call = new Call('k', { options: one, fresh: true });
          link.send(call);
          await fixture.until(() => call.answers.length > 0);
          expect(coordinator.executed.at(-1)?.options).toEqual(one);
        }
        const plain = new Call('k');
        link.send(plain);
        await fixture.until(() => plain.answers.length > 0);
        expect(plain.answers).toEqual([SUCCESS_RESPONSE]);
      }));

    test('carries scans and pings, and cancels a scan whose signal is aborted', () =>
      withFixture(async (fixture) => {
        const { coordinator } = fixture;
        const link = await connect(fixture);
        const entries = [{ key: text('a'), record: recordOf('a', '1', 1) }];
        coordinator.nextPage = { kind: 'page', entries, token: text('t') };
        expect(await link.fetchPage(SCAN)).toEqual(coordinator.nextPage);
        const { timeoutMs: _, ...arriving } = SCAN;
        expect(coordinator.scans[0]).toMatchObject(arriving);
        const cancelled = { kind: 'failure', code: 'CANCELLED', outcome: 'none' };
        expect(await link.fetchPage(SCAN, AbortSignal.abort())).toMatchObject(cancelled);
        const pong = { kind: 'pong', wallMs: 1_000, quarantined: false, placementVersion: 1 };
        expect(await link.ping(30_000)).toEqual(pong);
      }));

    test('never answers synchronously, and reports no effect if there is no connection', () =>
      withFixture(async (fixture) => {
        const { link, states } = open(fixture);
        const early = new Call('early');
        link.send(early);
        expect(early.answers).toEqual([]);
        await fixture.until(() => early.answers.length > 0 && states.length > 0);
        expect(early.answers).toMatchObject([{ code: 'UNAVAILABLE', outcome: 'none' }]);
        const call = new Call('k');
        link.send(call);
        expect(call.answers).toEqual([]);
        await fixture.until(() => call.answers.length > 0);
        await drainNetwork(fixture, link);
        expect(call.answers).toHaveLength(1);
        expect(fixture.coordinator.executed).toHaveLength(1);
      }));

    test('delivers a call at most once if connections break, and never a write that it reports as having had no effect', () =>
      withFixture(async (fixture) => {
        const { coordinator } = fixture;
        const { link, states } = open(fixture);
        await fixture.until(() => states.length > 0);
        const sent: Call[] = [];
        for (const arrivals of [0, 1, 12]) {
          states.length = 0;
          const before = coordinator.executed.length;
          const calls = Array.from(
            { length: 12 },
            (_, i) => new Call(`${arrivals}/${i}`, { kind: i % 3 === 0 ? 'get' : 'put' }),
          );
          for (const call of calls) link.send(call);
          await fixture.until(() => coordinator.executed.length >= before + arrivals);
          fixture.cut();
          await fixture.until(() => calls.every(({ answers }) => answers.length > 0));
          await fixture.until(() => states.at(-1)?.kind === 'open');
          sent.push(...calls);
        }
        await drainNetwork(fixture, link);
        for (const call of sent) {
          const arrivals = coordinator.executed.filter(
            ({ key }) => Buffer.compare(key, call.key) === 0,
          ).length;
          expect(call.answers).toHaveLength(1);
          const { code, outcome } = call.answers[0] as NodeResponse;
          expect([undefined, 'UNAVAILABLE']).toContain(code);
          if (code === undefined) expect(arrivals).toBe(1);
          else if (call.kind === 'get') expect(outcome).toBe('none');
          else expect(arrivals).toBeLessThanOrEqual(outcome === 'none' ? 0 : 1);
        }
      }));

    test('reports a broken connection before it fails its calls, and reconnects', () =>
      withFixture(async (fixture) => {
        const { coordinator } = fixture;
        const { link, states } = open(fixture);
        await fixture.until(() => states.length > 0);
        coordinator.hold = true;
        const seen: string[] = [];
        const call = new Call('k', {}, () => seen.push(`${link.welcome?.nodeId} ${states.length}`));
        link.send(call);
        await fixture.until(() => coordinator.held.length > 0);
        fixture.cut();
        await fixture.until(() => call.answers.length > 0);
        expect(seen).toEqual(['undefined 2']);
        expect(states[1]).toMatchObject({ kind: 'closed', code: 'UNAVAILABLE', fatal: false });
        await fixture.until(() => states.at(-1)?.kind === 'open');
        expect(link.welcome).toEqual(WELCOME);
        // The node cancels the call, because its caller is gone.
        await fixture.until(() => coordinator.cancelled.length > 0);
      }));

    test('answers a cancelled call once, and tells the node', () =>
      withFixture(async (fixture) => {
        const { coordinator } = fixture;
        const link = await connect(fixture);
        coordinator.hold = true;
        const call = new Call('k');
        link.send(call);
        await fixture.until(() => coordinator.held.length > 0);
        link.cancel(call);
        expect(call.answers).toEqual([]);
        await fixture.until(() => call.answers.length > 0 && coordinator.cancelled.length > 0);
        expect(call.answers).toMatchObject([{ code: 'CANCELLED', outcome: 'unknown' }]);
        link.cancel(call);
        coordinator.hold = false;
        await drainNetwork(fixture, link);
        expect(call.answers).toHaveLength(1);
      }));

    test('gives the node an earlier deadline than the caller has, and fails a call at its deadline', () =>
      withFixture(async (fixture) => {
        const { coordinator, callerClock, nodeClock } = fixture;
        const link = await connect(fixture);
        coordinator.hold = true;
        const startMs = callerClock.monotonicMs();
        const calls = (['get', 'put'] as const).map(
          (kind) => new Call('k', { kind, timeoutMs: 100 }),
        );
        for (const call of calls) link.send(call);
        await fixture.until(() => coordinator.held.length === calls.length);
        for (const { deadlineMs } of coordinator.held) {
          expect(deadlineMs - nodeClock.monotonicMs()).toBeLessThanOrEqual(90);
        }
        await fixture.until(() => calls.every(({ answers }) => answers.length > 0));
        expect(callerClock.monotonicMs() - startMs).toBeGreaterThanOrEqual(100);
        expect(calls.flatMap(({ answers }) => answers)).toMatchObject([
          { code: 'TIMED_OUT', outcome: 'none' },
          { code: 'TIMED_OUT', outcome: 'unknown' },
        ]);
        coordinator.release();
        await drainNetwork(fixture, link);
        for (const { answers } of calls) expect(answers).toHaveLength(1);
      }));

    test('refuses calls beyond its limit, and accepts calls again once there is room', () =>
      withFixture(async (fixture) => {
        const { coordinator } = fixture;
        const { link, states } = open(fixture, undefined, { calls: 2, bytes: 10_000 });
        await fixture.until(() => states.length > 0);
        coordinator.hold = true;
        for (const names of [
          ['a', 'b'],
          ['c', 'd'],
        ]) {
          const taken = names.map((key) => new Call(key));
          const refused = new Call('refused');
          for (const call of [...taken, refused]) link.send(call);
          await fixture.until(() => refused.answers.length > 0 && coordinator.held.length === 2);
          expect(refused.answers).toMatchObject([{ code: 'OVERLOADED', outcome: 'none' }]);
          coordinator.release();
          await fixture.until(() => taken.every(({ answers }) => answers.length > 0));
          expect(taken.map(({ answers }) => answers[0]?.code)).toEqual([undefined, undefined]);
        }
      }));

    test('never reconnects to a node that has another cluster identity', () =>
      withFixture(async (fixture) => {
        const { link, states } = open(fixture, () => 'ff'.repeat(16));
        await fixture.until(() => states.length > 0);
        expect(states).toMatchObject([{ kind: 'closed', code: 'WRONG_CLUSTER', fatal: true }]);
        expect(link.welcome).toBeUndefined();
        await fixture.skipAhead();
        const other = open(fixture, () => CLUSTER_IDENTITY);
        await fixture.until(() => other.states.length > 0);
        expect(other.states).toMatchObject([{ kind: 'open' }]);
        expect(fixture.connections).toBe(2);
        expect(states).toHaveLength(1);
      }));

    test('lets calls in flight finish when it closes, refuses new calls, and reports no further state', () =>
      withFixture(async (fixture) => {
        const { coordinator } = fixture;
        const { link, states } = open(fixture);
        await fixture.until(() => states.length > 0);
        coordinator.hold = true;
        const call = new Call('k');
        link.send(call);
        await fixture.until(() => coordinator.held.length > 0);
        let isClosed = false;
        const closing = link.close(30_000).finally(() => {
          isClosed = true;
        });
        expect(link.welcome).toBeUndefined();
        const late = new Call('late');
        link.send(late);
        await fixture.until(() => late.answers.length > 0);
        expect(late.answers).toMatchObject([{ code: 'UNAVAILABLE', outcome: 'none' }]);
        expect([isClosed, call.answers]).toEqual([false, []]);
        coordinator.release();
        await closing;
        await fixture.until(() => call.answers.length > 0);
        expect(call.answers).toEqual([SUCCESS_RESPONSE]);
        expect(states).toHaveLength(1);
      }));

    test('fails the calls that are still in flight when its grace period ends', () =>
      withFixture(async (fixture) => {
        const { coordinator } = fixture;
        const { link, states } = open(fixture);
        await fixture.until(() => states.length > 0);
        coordinator.hold = true;
        const call = new Call('k');
        link.send(call);
        await fixture.until(() => coordinator.held.length > 0);
        await link.close(20);
        await fixture.until(() => call.answers.length > 0);
        expect(call.answers).toMatchObject([{ code: 'UNAVAILABLE', outcome: 'unknown' }]);
        coordinator.hold = false;
        coordinator.held.length = 0;
        await fixture.skipAhead();
        expect([states.length, call.answers.length, fixture.connections]).toEqual([1, 1, 1]);
      }));
  });
}

interface Opened {
  readonly link: Link;
  readonly states: LinkState[];
}

function open(
  fixture: ContractFixture,
  clusterIdentity?: () => string,
  bounds?: ChannelBounds,
): Opened {
  const states: LinkState[] = [];
  const link = fixture.openLink((state) => states.push(state), clusterIdentity, bounds);
  return { link, states };
}

async function connect(fixture: ContractFixture): Promise<Link> {
  const { link, states } = open(fixture);
  await fixture.until(() => states.length > 0);
  return link;
}

/** Waits until all messages in flight, in both directions, have arrived or are lost. */
async function drainNetwork(fixture: ContractFixture, link: Link): Promise<void> {
  await fixture.skipAhead();
  expect(await link.ping(30_000)).toMatchObject({ kind: 'pong' });
}
