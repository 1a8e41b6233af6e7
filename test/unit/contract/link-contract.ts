import { describe, expect, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { ANSWERED } from '../../../src/core/paxos/dedup-table.js';
import { headerOf } from '../../../src/core/records/record.js';
import {
  PLAIN,
  SUCCEEDED,
  type CallOptions,
  type Link,
  type LinkState,
  type NodeAnswer,
  type NodeCall,
  type NodeScan,
} from '../../../src/io/messages/link.js';
import type { ChannelBounds } from '../../../src/wire/channel/call-table.js';
import { recordOf, text } from '../../support/fake-node.js';
import { CLUSTER_IDENTITY, WELCOME, type OnStage, type Stage } from './stage.js';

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

type Facts = Omit<NodeCall, 'onAnswer'>;

/** A put with more time than it needs, unless told otherwise. */
class Call implements NodeCall {
  readonly kind: NodeCall['kind'];
  readonly key: Uint8Array;
  readonly record: Uint8Array;
  readonly options: CallOptions;
  readonly fresh: boolean;
  readonly timeoutMs: number;
  readonly answers: NodeAnswer[] = [];

  constructor(
    name: string,
    facts: Partial<Facts> = {},
    readonly heard: () => void = () => {},
  ) {
    this.kind = facts.kind ?? 'put';
    this.key = text(name);
    this.record = facts.record ?? (this.kind === 'get' ? EMPTY : recordOf(name, 'v', 5));
    this.options = facts.options ?? { ...PLAIN, level: 'QUORUM' };
    this.fresh = facts.fresh ?? false;
    this.timeoutMs = facts.timeoutMs ?? 30_000;
  }

  onAnswer(answer: NodeAnswer): void {
    this.answers.push(answer);
    this.heard();
  }
}

/** The contract of the link port, through which an SDK calls a node. */
export function describeLink(name: string, onStage: OnStage): void {
  describe(name, () => {
    test('opens with what the node says of its cluster', () =>
      onStage(async (stage) => {
        const { link, states } = open(stage);
        expect(link.welcome).toBeUndefined();
        await stage.until(() => states.length > 0);
        expect(states).toEqual([
          { kind: 'open', welcome: WELCOME, roundTripMs: expect.any(Number) as number },
        ]);
        expect(link.welcome).toEqual(WELCOME);
      }));

    test('carries every field of a call and of its answer', () =>
      onStage(async (stage) => {
        const { coordinator } = stage;
        const link = await connect(stage);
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
        };
        const record = recordOf('k', 'v', 5);
        const answer: Required<Omit<NodeAnswer, 'isUnsent'>> = {
          code: 'NO_QUORUM',
          outcome: 'unknown',
          message: 'too few',
          record,
          shadow: headerOf(record),
          receipt: { coordinator: 'n1', needed: 2, answered: 1, replicas: [] },
          result: ANSWERED.lost,
          version: SIXTEEN_BYTES,
          lockAgeMs: 12,
        };
        for (const kind of ['get', 'put', 'commit'] as const) {
          coordinator.failure = answer;
          const call = new Call('k', { kind, record, options, fresh: true });
          link.send(call);
          await stage.until(() => call.answers.length > 0);
          expect(call.answers).toEqual([answer]);
          expect(coordinator.executed.at(-1)).toMatchObject({
            kind,
            key: call.key,
            record,
            options,
            fresh: true,
          });
        }
        coordinator.failure = SUCCEEDED;
        for (const kind of ['outcome', 'commit-outcome'] as const) {
          const question = { ...PLAIN, level: options.level, requestId: SIXTEEN_BYTES };
          const call = new Call('k', { kind, record: NO_BYTES, options: question });
          link.send(call);
          await stage.until(() => call.answers.length > 0);
          expect(coordinator.executed.at(-1)).toMatchObject({ kind, options: question });
        }
        // Calls without options take a shortcut. A call with any single option must not take it.
        for (const option of Object.keys(PLAIN) as (keyof typeof PLAIN)[]) {
          const one = { ...PLAIN, level: options.level, [option]: options[option] };
          const call = new Call('k', { options: one });
          link.send(call);
          await stage.until(() => call.answers.length > 0);
          expect(coordinator.executed.at(-1)?.options).toEqual(one);
        }
        const plain = new Call('k');
        link.send(plain);
        await stage.until(() => plain.answers.length > 0);
        expect(plain.answers).toEqual([SUCCEEDED]);
      }));

    test('carries scans and pings, and gives a scan up when its signal fires', () =>
      onStage(async (stage) => {
        const { coordinator } = stage;
        const link = await connect(stage);
        const entries = [{ key: text('a'), record: recordOf('a', '1', 1) }];
        coordinator.nextPage = { kind: 'page', entries, token: text('t') };
        expect(await link.page(SCAN)).toEqual(coordinator.nextPage);
        const { timeoutMs: _, ...arriving } = SCAN;
        expect(coordinator.scans[0]).toMatchObject(arriving);
        const cancelled = { kind: 'failure', code: 'CANCELLED', outcome: 'none' };
        expect(await link.page(SCAN, AbortSignal.abort())).toMatchObject(cancelled);
        const pong = { kind: 'pong', wallMs: 1_000, quarantined: false, placementVersion: 1 };
        expect(await link.ping(30_000)).toEqual(pong);
      }));

    test('never answers synchronously, and reports no effect if there is no connection', () =>
      onStage(async (stage) => {
        const { link, states } = open(stage);
        const early = new Call('early');
        link.send(early);
        expect(early.answers).toEqual([]);
        await stage.until(() => early.answers.length > 0 && states.length > 0);
        expect(early.answers).toMatchObject([{ code: 'UNAVAILABLE', outcome: 'none' }]);
        const call = new Call('k');
        link.send(call);
        expect(call.answers).toEqual([]);
        await stage.until(() => call.answers.length > 0);
        await allArrives(stage, link);
        expect(call.answers).toHaveLength(1);
        expect(stage.coordinator.executed).toHaveLength(1);
      }));

    test('delivers a call at most once where connections break, and none that it says had no effect', () =>
      onStage(async (stage) => {
        const { coordinator } = stage;
        const { link, states } = open(stage);
        await stage.until(() => states.length > 0);
        const sent: Call[] = [];
        for (const arrivals of [0, 1, 12]) {
          states.length = 0;
          const before = coordinator.executed.length;
          const calls = Array.from(
            { length: 12 },
            (_, i) => new Call(`${arrivals}/${i}`, { kind: i % 3 === 0 ? 'get' : 'put' }),
          );
          for (const call of calls) link.send(call);
          await stage.until(() => coordinator.executed.length >= before + arrivals);
          stage.cut();
          await stage.until(() => calls.every(({ answers }) => answers.length > 0));
          await stage.until(() => states.at(-1)?.kind === 'open');
          sent.push(...calls);
        }
        await allArrives(stage, link);
        for (const call of sent) {
          const arrivals = coordinator.executed.filter(
            ({ key }) => Buffer.compare(key, call.key) === 0,
          ).length;
          expect(call.answers).toHaveLength(1);
          const { code, outcome } = call.answers[0] as NodeAnswer;
          expect([undefined, 'UNAVAILABLE']).toContain(code);
          if (code === undefined) expect(arrivals).toBe(1);
          else if (call.kind === 'get') expect(outcome).toBe('none');
          else expect(arrivals).toBeLessThanOrEqual(outcome === 'none' ? 0 : 1);
        }
      }));

    test('reports a broken connection before it fails its calls, and reconnects', () =>
      onStage(async (stage) => {
        const { coordinator } = stage;
        const { link, states } = open(stage);
        await stage.until(() => states.length > 0);
        coordinator.hold = true;
        const seen: string[] = [];
        const call = new Call('k', {}, () => seen.push(`${link.welcome?.nodeId} ${states.length}`));
        link.send(call);
        await stage.until(() => coordinator.held.length > 0);
        stage.cut();
        await stage.until(() => call.answers.length > 0);
        expect(seen).toEqual(['undefined 2']);
        expect(states[1]).toMatchObject({ kind: 'closed', code: 'UNAVAILABLE', fatal: false });
        await stage.until(() => states.at(-1)?.kind === 'open');
        expect(link.welcome).toEqual(WELCOME);
        // The node works for nobody.
        await stage.until(() => coordinator.cancelled.length > 0);
      }));

    test('answers a cancelled call once, and tells the node', () =>
      onStage(async (stage) => {
        const { coordinator } = stage;
        const link = await connect(stage);
        coordinator.hold = true;
        const call = new Call('k');
        link.send(call);
        await stage.until(() => coordinator.held.length > 0);
        link.cancel(call);
        expect(call.answers).toEqual([]);
        await stage.until(() => call.answers.length > 0 && coordinator.cancelled.length > 0);
        expect(call.answers).toMatchObject([{ code: 'CANCELLED', outcome: 'unknown' }]);
        link.cancel(call);
        coordinator.hold = false;
        await allArrives(stage, link);
        expect(call.answers).toHaveLength(1);
      }));

    test('gives the node less time than the caller has, and fails what is not answered by its deadline', () =>
      onStage(async (stage) => {
        const { coordinator, callerClock, nodeClock } = stage;
        const link = await connect(stage);
        coordinator.hold = true;
        const startMs = callerClock.monotonicMs();
        const calls = (['get', 'put'] as const).map(
          (kind) => new Call('k', { kind, timeoutMs: 100 }),
        );
        for (const call of calls) link.send(call);
        await stage.until(() => coordinator.held.length === calls.length);
        for (const { deadlineMs } of coordinator.held) {
          expect(deadlineMs - nodeClock.monotonicMs()).toBeLessThanOrEqual(90);
        }
        await stage.until(() => calls.every(({ answers }) => answers.length > 0));
        expect(callerClock.monotonicMs() - startMs).toBeGreaterThanOrEqual(100);
        expect(calls.flatMap(({ answers }) => answers)).toMatchObject([
          { code: 'TIMED_OUT', outcome: 'none' },
          { code: 'TIMED_OUT', outcome: 'unknown' },
        ]);
        coordinator.release();
        await allArrives(stage, link);
        for (const { answers } of calls) expect(answers).toHaveLength(1);
      }));

    test('takes no more calls than its bounds, and again when there is room', () =>
      onStage(async (stage) => {
        const { coordinator } = stage;
        const { link, states } = open(stage, undefined, { calls: 2, bytes: 10_000 });
        await stage.until(() => states.length > 0);
        coordinator.hold = true;
        for (const names of [
          ['a', 'b'],
          ['c', 'd'],
        ]) {
          const taken = names.map((key) => new Call(key));
          const refused = new Call('refused');
          for (const call of [...taken, refused]) link.send(call);
          await stage.until(() => refused.answers.length > 0 && coordinator.held.length === 2);
          expect(refused.answers).toMatchObject([{ code: 'OVERLOADED', outcome: 'none' }]);
          coordinator.release();
          await stage.until(() => taken.every(({ answers }) => answers.length > 0));
          expect(taken.map(({ answers }) => answers[0]?.code)).toEqual([undefined, undefined]);
        }
      }));

    test('is refused for good by a node of another cluster than the one that is meant', () =>
      onStage(async (stage) => {
        const { link, states } = open(stage, () => 'ff'.repeat(16));
        await stage.until(() => states.length > 0);
        expect(states).toMatchObject([{ kind: 'closed', code: 'WRONG_CLUSTER', fatal: true }]);
        expect(link.welcome).toBeUndefined();
        await stage.skipAhead();
        const other = open(stage, () => CLUSTER_IDENTITY);
        await stage.until(() => other.states.length > 0);
        expect(other.states).toMatchObject([{ kind: 'open' }]);
        expect(stage.connections).toBe(2);
        expect(states).toHaveLength(1);
      }));

    test('lets calls under way finish when it closes, takes no others, and says no more', () =>
      onStage(async (stage) => {
        const { coordinator } = stage;
        const { link, states } = open(stage);
        await stage.until(() => states.length > 0);
        coordinator.hold = true;
        const call = new Call('k');
        link.send(call);
        await stage.until(() => coordinator.held.length > 0);
        let isClosed = false;
        const closing = link.close(30_000).finally(() => {
          isClosed = true;
        });
        expect(link.welcome).toBeUndefined();
        const late = new Call('late');
        link.send(late);
        await stage.until(() => late.answers.length > 0);
        expect(late.answers).toMatchObject([{ code: 'UNAVAILABLE', outcome: 'none' }]);
        expect([isClosed, call.answers]).toEqual([false, []]);
        coordinator.release();
        await closing;
        await stage.until(() => call.answers.length > 0);
        expect(call.answers).toEqual([SUCCEEDED]);
        expect(states).toHaveLength(1);
      }));

    test('fails what is still under way when its grace period ends', () =>
      onStage(async (stage) => {
        const { coordinator } = stage;
        const { link, states } = open(stage);
        await stage.until(() => states.length > 0);
        coordinator.hold = true;
        const call = new Call('k');
        link.send(call);
        await stage.until(() => coordinator.held.length > 0);
        await link.close(20);
        await stage.until(() => call.answers.length > 0);
        expect(call.answers).toMatchObject([{ code: 'UNAVAILABLE', outcome: 'unknown' }]);
        coordinator.hold = false;
        coordinator.held.length = 0;
        await stage.skipAhead();
        expect([states.length, call.answers.length, stage.connections]).toEqual([1, 1, 1]);
      }));
  });
}

interface Opened {
  readonly link: Link;
  readonly states: LinkState[];
}

function open(stage: Stage, clusterIdentity?: () => string, bounds?: ChannelBounds): Opened {
  const states: LinkState[] = [];
  const link = stage.openLink((state) => states.push(state), clusterIdentity, bounds);
  return { link, states };
}

async function connect(stage: Stage): Promise<Link> {
  const { link, states } = open(stage);
  await stage.until(() => states.length > 0);
  return link;
}

/** Waits until all messages in flight, in both directions, have arrived or are lost. */
async function allArrives(stage: Stage, link: Link): Promise<void> {
  await stage.skipAhead();
  expect(await link.ping(30_000)).toMatchObject({ kind: 'pong' });
}
