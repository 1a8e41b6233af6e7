import { expect, test } from 'vitest';
import { TraceRecorder } from '../../../cli/commands/diagnose/trace-recorder.js';
import { ObservedBackend } from '../../../src/observe/observed-backend.js';
import type { Observer } from '../../../src/observe/observer.js';
import type { Span } from '../../../src/wire/messages/reports.js';
import { idleObserver } from '../../features/observability/idle-observer.js';
import type { Defect } from '../../sim/defects/defect.js';
import type { SimProcess } from '../../sim/world/process.js';
import { run, type SimRunOptions } from '../../sim/run.js';

/**
 * The SDK traces only some of the operations below one span. A new span object each time makes it
 * trace all of them.
 */
class TraceEveryOperation extends TraceRecorder {
  override getActiveSpan() {
    return { ...super.getActiveSpan() };
  }
}

/** Runs a seed with and without tracing, expects the same history, and returns the spans. */
async function spansOf(options: SimRunOptions): Promise<Span[]> {
  const trace = new TraceEveryOperation();
  const observers = new Map<SimProcess, Observer>();
  const observerOf = (process: SimProcess): Observer => {
    const observer =
      observers.get(process) ?? idleObserver({ nodeId: process.name, clock: process.clock });
    observers.set(process, observer);
    return observer;
  };
  // Not a real defect: `Defect` is the simulation's way to wrap the parts of a node.
  const tracing: Defect = {
    name: 'tracing',
    trace,
    observer: observerOf,
    replica: (replica, process) => observerOf(process).wrapLocalReplica(replica),
    coordinator(coordinator, process) {
      const backend = new ObservedBackend(coordinator, observerOf(process));
      return {
        ...coordinator,
        execute: (operation) => backend.execute(operation),
        cancel: (operation) => backend.cancel(operation),
        page: (...call) => backend.page(...call),
      };
    },
  };
  const plain = await run({ ...options, defect: { name: 'none' } });
  const traced = await run({ ...options, defect: tracing });
  expect(traced.violations).toEqual([]);
  expect(traced.history).toEqual(plain.history);
  // Trace ids make frames longer, so compare the runs' numbers of events instead of their hashes.
  expect(traced.events).toBe(plain.events);
  return [...trace.spans, ...[...observers.values()].flatMap((one) => one.trace(trace.traceId))];
}

test.each([1, 3])('seed %i gives the same history with and without tracing', async (seed) => {
  expect((await spansOf({ seed, faultsMs: 3_000 })).length).toBeGreaterThan(1_000);
});

test('if no process crashes, every span has its parent, in retries, hedges and repairs too', async () => {
  const faults = ['pause', 'cut', 'delay', 'reset'] as const;
  const shape = { replication: 3, upgrades: false, spares: 0, faultGapMs: 300 };
  const spans = await spansOf({ seed: 2, nodes: 3, faultsMs: 3_000, faults, shape });
  // A root span has the parent id ''.
  const ids = new Set(['', ...spans.map(({ spanId }) => spanId)]);
  // The recorder gives the SDK's own spans the node name `kvctl`.
  const ofNodes = spans.filter(({ node }) => node !== 'kvctl');
  // The run ends while the last answers are on their way.
  const untilMs = Math.max(...ofNodes.map(({ atMs }) => atMs)) - 1_000;
  expect(ofNodes.filter(({ parentId, atMs }) => atMs < untilMs && !ids.has(parentId))).toEqual([]);
  expect(new Set(spans.flatMap(({ texts }) => texts['quorate.reason'] ?? []))).toEqual(
    new Set(['hedge', 'repair']),
  );
  // Only the span of an attempt names a server. Attempts that share a parent show that a request
  // was retried or hedged.
  const attempts = spans.filter(({ texts }) => 'server.port' in texts);
  expect(new Set(attempts.map(({ parentId }) => parentId)).size).toBeLessThan(attempts.length);
});
