// Unit tests of the parts that observe a node: histograms, hot keys, traces and the log's rate
// limits. `idleObserver` builds them without a node, and `log.list()` returns the lines written.
import fc from 'fast-check';
import { expect, test } from 'vitest';
import { renderTrace } from '../../../cli/admin/trace-view.js';
import { encodeTraceParent, parseTraceParent } from '../../../src/core/traceparent.js';
import { silentLog, type LogFields } from '../../../src/io/ports/log.js';
import { BUCKETS_MS, Histogram } from '../../../src/observe/histogram.js';
import { HotKeys } from '../../../src/observe/hot-keys.js';
import { SlowestTracker } from '../../../src/observe/recent-items.js';
import type { Span } from '../../../src/wire/messages/reports.js';
import { idleObserver } from './idle-observer.js';

const SPAN: Span = {
  traceId: 'a'.repeat(32),
  spanId: 'b'.repeat(16),
  parentId: 'c'.repeat(16),
  name: 'quorate.v1.Peer/Apply',
  kind: 'SERVER',
  node: 'n1',
  atMs: 1_700_000_000_500,
  tookMs: 10.25,
  error: 'TIMED_OUT',
  texts: { 'quorate.node': 'n1' },
  numbers: { 'quorate.commit.writes': 12 },
};

test('a duration is counted in the first bucket whose bound it does not exceed', () => {
  const durations = fc.oneof(
    fc.constantFrom(...BUCKETS_MS),
    fc.nat(1e6).map((n) => n / 100),
  );
  const law = fc.property(durations, (ms) => {
    const histogram = new Histogram();
    histogram.observe(ms);
    expect(histogram.report().counts.indexOf(1)).toBe(BUCKETS_MS.filter((le) => le < ms).length);
  });
  fc.assert(law, { seed: 1, numRuns: 500 });
});

test('the slowest requests of one minute hide none of a later minute, and are forgotten after 15 more', () => {
  const slowest = new SlowestTracker(/* kept per minute */ 2);
  for (const tookMs of [700, 900, 800]) slowest.add({ tookMs });
  slowest.startNextMinute();
  slowest.add({ tookMs: 1 });
  expect(slowest.list().map(({ tookMs }) => tookMs)).toEqual([900, 800, 1]);
  for (let i = 0; i < 15; i++) slowest.startNextMinute();
  expect(slowest.list()).toEqual([{ tookMs: 1 }]);
});

test('a key with a quarter of the requests is found among keys that never repeat', () => {
  const keys = new HotKeys();
  for (let i = 0; i < 100_000; i++) keys.count(Buffer.from(i % 4 === 0 ? 'hot' : `k${i}`));
  const { hotKeys, sampled } = keys.report();
  expect(hotKeys.map(({ count }) => count / sampled)).toEqual([expect.closeTo(0.25, 1)]);
});

test('only a well-formed, sampled traceparent starts a trace', () => {
  const good = `00-${SPAN.traceId}-${SPAN.spanId}-01`;
  // The trace id has 16 bytes, the span id 8, and the flags 1.
  expect(parseTraceParent(good)).toHaveLength(25);
  // Empty, not sampled, with a trace id of zeros, and truncated.
  for (const bad of ['', good.replace(/1$/, '0'), good.replaceAll('a', '0'), good.slice(1)]) {
    expect(parseTraceParent(bad)).toHaveLength(0);
  }
});

test('repeated log lines are limited for each peer, and counted in the next one', () => {
  let nowMs = 0;
  const lines: LogFields[] = [];
  const clock = { wallMs: () => nowMs, monotonicMs: () => nowMs };
  const { log } = idleObserver({ clock, log: { ...silentLog, warn: (f) => void lines.push(f) } });
  for (let i = 0; i < 8; i++) log.warn({ event: 'peer.lost', peer: 'n2' }, '');
  log.warn({ event: 'peer.lost', peer: 'n3' }, '');
  nowMs = 10_000;
  log.warn({ event: 'peer.lost', peer: 'n2' }, '');
  // Five of the eight repeats are written. The next window of 10 s reports the other three.
  expect(lines.slice(5)).toMatchObject([{ peer: 'n3' }, { peer: 'n2', times: 3 }]);
});

test('a new error is not hidden by repeats of the one before', () => {
  const { log } = idleObserver({ clock: { wallMs: () => 0, monotonicMs: () => 0 } });
  for (const cause of 'aaaaaaaabcdefg')
    log.error({ event: 'disk.failed', err: new Error(cause) }, '');
  // Five of the eight identical errors, and the six others.
  expect(log.list()).toHaveLength(5 + 6);
});

test('errors that all differ cannot flood the log', () => {
  let nowMs = 0;
  const { log } = idleObserver({ clock: { wallMs: () => 0, monotonicMs: () => nowMs } });
  for (; nowMs < 20_000; nowMs += 100) log.error({ event: 'request.defect' }, `at ${nowMs}`);
  // Two windows of 10 seconds, each with at most 50 lines.
  expect(log.list()).toHaveLength(2 * 50);
});

test('failed requests are logged in one line, with a trace id', () => {
  const { requests, log } = idleObserver();
  const options = { level: 'ALL', traceparent: encodeTraceParent(SPAN) } as const;
  const request = { kind: 'put', key: Buffer.from('k'), options };
  for (let i = 0; i < 3; i++) requests.add(request, { code: 'NO_QUORUM' });
  // The second summary has nothing new to log.
  requests.summarize();
  requests.summarize();
  expect(log.list()).toMatchObject([{ event: 'requests.failed', traceId: SPAN.traceId }]);
  expect(requests.report().durations).toEqual([]);
});

test('a wrong clock on the node of a child span does not change the drawing of a trace', () => {
  const child = { ...SPAN, spanId: 'd', parentId: SPAN.spanId, node: 'n2', tookMs: 5 };
  expect(renderTrace([SPAN, { ...child, atMs: 0 }], true)).toBe(renderTrace([SPAN, child], true));
});
