// The SDK's link against a real gRPC server, whose coordinator is a fake.
//
// The fake keeps records in a map, and leaves calls unanswered while `hold` is set. `version(n)`
// and `recordOf(key, value, n)` have the time n. The outcome `none` means that a call had no
// effect, and is also what a successful response has. The result `lost` means that a
// compare-and-set did not match.

import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest';
import { encodeExpectation } from '../../../src/core/paxos/expectation.js';
import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import type { Expectation } from '../../../src/core/paxos/linear-decision.js';
import { decodeRecord, headerOf, versionOf } from '../../../src/core/records/record.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { systemClock } from '../../../src/io/ports/clock.js';
import {
  type Link,
  type LinkState,
  type NodeResponse,
  type NodeCall,
  DEFAULT_CALL_OPTIONS,
  type CallOptions,
} from '../../../src/io/messages/link.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers } from '../../../src/io/ports/timers.js';
import { createGrpcLinker } from '../../../src/wire/links/node-link.js';
import {
  recordOf,
  refusedWith,
  startFakeNode,
  text,
  until,
  version,
  welcomeOf,
  type FakeNode,
} from '../../support/fake-node.js';

const EMPTY = new Uint8Array(0);
const linker = createGrpcLinker({
  clock: systemClock,
  timers: systemTimers,
  random: systemRandom,
});

/** A call that records its responses. It is a get unless it has a record or a `kind`. */
class Attempt implements NodeCall {
  readonly options: CallOptions;
  readonly fresh = true;
  readonly timeoutMs: number = 5_000;
  readonly kind: NodeCall['kind'];
  readonly answers: NodeResponse[] = [];

  constructor(
    readonly key: Uint8Array,
    readonly record: Uint8Array = EMPTY,
    minVersion: Uint8Array = EMPTY,
    { kind, ...options }: Partial<CallOptions & Pick<NodeCall, 'kind'>> = {},
  ) {
    this.kind = kind ?? (record.length === 0 ? 'get' : 'put');
    const zone = 'zürich';
    this.options = {
      ...DEFAULT_CALL_OPTIONS,
      level: 'ALL',
      receipt: true,
      zone,
      minVersion,
      ...options,
    };
  }

  onResponse(answer: NodeResponse): void {
    this.answers.push(answer);
  }

  async answer(): Promise<NodeResponse> {
    await until(() => this.answers.length > 0);
    return this.answers[0] as NodeResponse;
  }
}

let node: FakeNode;
let link: Link;
const states: LinkState[] = [];

beforeAll(async () => {
  node = await startFakeNode();
  link = linker.open(node.endpoint, (state) => states.push(state));
  await until(() => link.welcome !== undefined);
});

afterAll(async () => {
  await link.close(1_000);
  await node.server.close(1_000);
});

beforeEach(() => {
  node.coordinator.hold = false;
});

describe("the SDK's link to a node", () => {
  test('opens with the welcome of the node', () => {
    expect(link.welcome).toEqual(welcomeOf());
    expect(states).toMatchObject([{ kind: 'open', welcome: welcomeOf() }]);
    const [state] = states;
    expect(state?.kind === 'open' && state.roundTripMs >= 0).toBe(true);
  });

  test('carries puts and gets as they are', async () => {
    const record = recordOf('k', 'v', 5);
    const put = new Attempt(text('k'), record);
    link.send(put);
    expect(put.answers).toEqual([]);
    expect(await put.answer()).toMatchObject({
      code: undefined,
      outcome: 'none',
      receipt: { coordinator: 'n1', needed: 2 },
    });
    expect(node.coordinator.executed.at(-1)).toMatchObject({
      kind: 'put',
      key: text('k'),
      record,
      options: { level: 'ALL', zone: 'zürich' },
    });
    const get = new Attempt(text('k'));
    link.send(get);
    expect((await get.answer()).record).toEqual(record);
    const absent = new Attempt(text('absent'));
    link.send(absent);
    expect(await absent.answer()).toMatchObject({ code: undefined, record: undefined });
  });

  test('carries compare-and-sets and outcome queries, with their results', async () => {
    const send = async (attempt: Attempt): Promise<NodeResponse> => {
      link.send(attempt);
      return attempt.answer();
    };
    const swap = (value: string, id: number, expectation: Expectation): Promise<NodeResponse> => {
      // The version of a LINEARIZABLE write is its request id.
      const record = recordOf('l', value, id);
      return send(
        new Attempt(text('l'), record, EMPTY, {
          level: 'LINEARIZABLE',
          expect: encodeExpectation(expectation),
        }),
      );
    };
    const done = await swap('first', 2_000, { kind: 'absent' });
    expect(done).toMatchObject({ code: undefined, result: RESULT_CODES.applied });
    const lost = await swap('second', 2_001, { kind: 'value', value: text('other') });
    expect(lost).toMatchObject({ result: RESULT_CODES.lost, version: done.version });
    expect(decodeRecord(lost.record as Uint8Array)?.value).toEqual(Buffer.from('first'));
    const ask = new Attempt(text('l'), EMPTY, EMPTY, {
      requestId: encodeVersion(version(2_000)),
      kind: 'outcome',
      level: 'LINEARIZABLE',
    });
    expect(await send(ask)).toMatchObject({ result: RESULT_CODES.applied, version: done.version });
  });

  test('returns the header of the record that shadows a put', async () => {
    const newer = recordOf('s', 'newer', 9);
    node.coordinator.records.set('s', newer);
    const put = new Attempt(text('s'), recordOf('s', 'older', 8));
    link.send(put);
    const { shadowingHeader } = await put.answer();
    expect(shadowingHeader).toEqual(Buffer.from(headerOf(newer)));
    expect(versionOf(shadowingHeader as Uint8Array)).toEqual(version(9));
  });

  test('carries failures with their outcome and receipt', async () => {
    // The key has the version 5 from an earlier test, and this get demands at least 6.
    const get = new Attempt(text('k'), EMPTY, encodeVersion(version(6)));
    link.send(get);
    expect(await get.answer()).toMatchObject({ code: 'STALE', outcome: 'none' });
    node.coordinator.hold = true;
    const put = new Attempt(text('k'), recordOf('k', 'v', 7));
    link.send(put);
    await until(() => node.coordinator.held.length > 0);
    const receipt = { coordinator: 'n1', needed: 2, answered: 1, replicas: [] };
    node.coordinator.held
      .splice(0)[0]
      ?.onResponse({ ...refusedWith('NO_QUORUM', 'too few', 'unknown'), receipt });
    expect(await put.answer()).toMatchObject({
      code: 'NO_QUORUM',
      outcome: 'unknown',
      message: 'too few',
      receipt,
    });
  });

  test('cancels a call on the node, and ends it only once', async () => {
    node.coordinator.hold = true;
    const put = new Attempt(text('k'), recordOf('k', 'v', 7));
    link.send(put);
    await until(() => node.coordinator.held.length > 0);
    link.cancel(put);
    expect(await put.answer()).toMatchObject({ code: 'CANCELLED', outcome: 'unknown' });
    await until(() => node.coordinator.held.length === 0);
    expect(put.answers.length).toBe(1);
    link.cancel(put);
  });

  test('carries scans and pings', async () => {
    const entries = [{ key: text('a'), record: recordOf('a', '1', 1) }];
    node.coordinator.nextPage = { kind: 'page', entries, token: text('t') };
    const request = {
      kind: 'scan' as const,
      gte: text('a'),
      lt: EMPTY,
      reverse: false,
      limit: 5,
      keysOnly: true,
      token: text('s'),
      level: 'QUORUM' as const,
      zone: '',
      timeoutMs: 5_000,
      traceparent: EMPTY,
    };
    expect(await link.fetchPage(request)).toEqual(node.coordinator.nextPage);
    expect(node.coordinator.scans.at(-1)).toMatchObject({
      gte: text('a'),
      limit: 5,
      keysOnly: true,
      token: text('s'),
      level: 'QUORUM',
    });
    expect(await link.fetchPage(request, AbortSignal.abort())).toMatchObject({
      kind: 'failure',
      code: 'CANCELLED',
      outcome: 'none',
    });
    // The values are those of the fake node.
    expect(await link.ping(/* timeoutMs */ 5_000)).toEqual({
      kind: 'pong',
      wallMs: 1_000,
      quarantined: false,
      placementVersion: 1,
    });
  });

  test('learns that the node stops, and refuses calls without sending them', async () => {
    const stopping = await startFakeNode();
    const seen: LinkState[] = [];
    const other = linker.open(stopping.endpoint, (state) => seen.push(state));
    await until(() => other.welcome !== undefined);
    await stopping.server.close(1_000);
    await until(() => seen.length > 1);
    expect(seen[1]).toMatchObject({ kind: 'closed', code: 'UNAVAILABLE', fatal: false });
    const put = new Attempt(text('k'), recordOf('k', 'v', 7));
    other.send(put);
    expect(await put.answer()).toMatchObject({ code: 'UNAVAILABLE', outcome: 'none' });
    await other.close(0);
  });
});

test('a large record that a get returns keeps no other bytes in memory', async () => {
  // The smaller ones may arrive in one chunk, and the larger ones never do.
  const sizes = [1, 1, 1, 2, 2, 10].map((factor) => factor * Buffer.poolSize);
  const records = sizes.map((size, i) => recordOf(`large ${i}`, `${i}`.repeat(size), 1));
  const gets = records.map((record, i) => {
    node.coordinator.records.set(`large ${i}`, record);
    return new Attempt(Buffer.from(`large ${i}`));
  });
  for (const get of gets) link.send(get);
  const answers = await Promise.all(gets.map((get) => get.answer()));
  for (const [i, { record = EMPTY }] of answers.entries()) {
    expect(Buffer.isBuffer(record) && record.equals(records[i] as Uint8Array)).toBe(true);
    expect(record.buffer.byteLength).toBe(record.length);
  }
});
