// The root of a node's observability. `Observer` owns the node's metrics, spans, slow request lists
// and event log, and reports them through the status and diagnostic RPCs.

import type { Peer } from '../io/messages/peer.js';
import type { SystemPorts } from '../io/ports/system-ports.js';
import type { CancelTimer } from '../io/ports/timers.js';
import type {
  LoadStatus,
  LoggedEvent,
  LoopLoad,
  SlowResponse,
  Span,
} from '../wire/messages/reports.js';
import type { NodeDiagnostics } from '../wire/server/cluster-service.js';
import { DiskMetrics } from './disk-metrics.js';
import { EventLog } from './event-log.js';
import { HotKeys } from './hot-keys.js';
import { OtlpExporter, type OtlpSettings } from './otlp.js';
import type { KvBackend } from '../io/messages/kv-backend.js';
import { ObservedBackend } from './observed-backend.js';
import { RequestMetrics } from './request-metrics.js';
import { SpanRecorder } from './span-recorder.js';
import { Stopwatch } from './stopwatch.js';
import { TracedPeer } from './traced-peer.js';
import type { Log } from '../io/ports/log.js';
import { Histogram } from './histogram.js';
import { RingBuffer } from './recent-items.js';

/** How many of the busiest client connections the slow request report lists. */
const MAX_LISTED_CLIENTS = 5;

const RECORD_COMPARISONS_EVERY_MS = 1_000;
/** How often request problems are summarized in the log, and the counts of hot keys are halved. */
const SUMMARIZE_EVERY_MS = 10_000;
const MINUTE_MS = 60_000;

export interface ObserverOptions extends SystemPorts {
  readonly nodeId: string;
  readonly release: string;
  /**
   * The settings for exporting spans to an OpenTelemetry collector. Without them, spans stay in
   * memory.
   */
  readonly otlp?: OtlpSettings | undefined;
}

/** The data that the observer reads from a running node. */
export interface ObservedNodeSource {
  readonly server: {
    clients(): SlowResponse['clients'];
    budgets(): Pick<LoadStatus, 'callBytes' | 'bufferBytes' | 'memoryWaits'>;
  };
  /**
   * Returns the last anti-entropy comparison with each peer that shares partitions with this node.
   */
  comparisons(): readonly { peer: string; result: string; agoMs: number }[];
}

/** Holds everything that one node records about its work, in bounded memory. */
export class Observer implements NodeDiagnostics {
  /** The node must write its log through this, so that lines are rate-limited and retained. */
  readonly log: EventLog;
  readonly stopwatch: Stopwatch;
  readonly requests: RequestMetrics;
  readonly hotKeys = new HotKeys();
  readonly disk: DiskMetrics;
  readonly spans: SpanRecorder;
  readonly #loopMonitor: EventLoopMonitor;
  readonly #exporter: OtlpExporter | undefined;
  readonly #startedMs: number;
  /** The coordinator's peers, by node id. */
  readonly #peers = new Map<string, TracedPeer>();
  #localReplica: TracedPeer | undefined;
  /**
   * When anti-entropy last found or made each peer's data equal to this node's, on the monotonic
   * clock.
   */
  #repairedAtMs = new Map<string, number>();
  #node: ObservedNodeSource | undefined;
  #cancelTimers: CancelTimer[] = [];

  constructor(private readonly options: ObserverOptions) {
    const { nodeId, clock, random, otlp } = options;
    const log = options.log instanceof EventLog ? options.log : new EventLog(options.log, clock);
    this.log = log;
    this.stopwatch = new Stopwatch(clock);
    this.requests = new RequestMetrics(this.stopwatch, log);
    this.disk = new DiskMetrics(this.stopwatch, log);
    this.spans = new SpanRecorder(nodeId, this.stopwatch, random, (span) =>
      this.#exporter?.add(span),
    );
    this.#loopMonitor = new EventLoopMonitor(log);
    this.#exporter = otlp && new OtlpExporter(otlp, { ...options, log });
    this.#startedMs = this.stopwatch.nowMs();
  }

  /** Wraps a replica, so that the coordinator's calls to it are traced. */
  wrapPeer(peer: Peer): Peer {
    const traced = new TracedPeer(peer, peer.nodeId === this.options.nodeId, this);
    this.#peers.set(peer.nodeId, traced);
    return traced;
  }

  /** Wraps the coordinator, so that the calls of clients are measured and traced. */
  wrapBackend(backend: KvBackend): KvBackend {
    return new ObservedBackend(backend, this);
  }

  /** Wraps the local replica, so that calls to it from other nodes are traced. */
  wrapLocalReplica(replica: Peer): Peer {
    return (this.#localReplica ??= new TracedPeer(replica, true, this));
  }

  start(node: ObservedNodeSource): void {
    const { timers } = this.options;
    this.#node = node;
    this.#cancelTimers = [
      timers.every(TICK_MS, () => this.#loopMonitor.tick(this.stopwatch.nowMs())),
      timers.every(RECORD_COMPARISONS_EVERY_MS, () => this.#recordComparisons(node)),
      timers.every(SUMMARIZE_EVERY_MS, () => {
        this.requests.summarize();
        this.hotKeys.decay();
      }),
      timers.every(MINUTE_MS, () => {
        this.requests.slowest.startNextMinute();
        this.disk.slowest.startNextMinute();
      }),
    ];
    const exporter = this.#exporter;
    if (exporter)
      this.#cancelTimers.push(timers.every(exporter.settings.everyMs, () => void exporter.flush()));
  }

  async stop(): Promise<void> {
    for (const cancel of this.#cancelTimers) cancel();
    await this.#exporter?.stop();
  }

  /** Returns the load statistics for the node's status. The caller adds the omitted fields. */
  load(peerIds: readonly string[]): Omit<LoadStatus, 'resources' | 'hedges' | `commit${string}`> {
    const nowMs = this.stopwatch.nowMs();
    return {
      ...this.requests.report(),
      disk: this.disk.report(),
      loop: this.#loopMonitor.report(),
      peers: peerIds.map((nodeId) => ({
        nodeId,
        readP99Ms: this.#peers.get(nodeId)?.latency?.p99Ms ?? 0,
        // The time since the peer last pinged this node, or since this node started if it never
        // has.
        heardAgoMs: nowMs - (this.#localReplica?.pingedAtMs.get(nodeId) ?? this.#startedMs),
        repairedAgoMs: nowMs - (this.#repairedAtMs.get(nodeId) ?? nowMs),
      })),
      clientConnections: this.#node?.server.clients().length ?? 0,
      ...(this.#node?.server.budgets() ?? { callBytes: 0, bufferBytes: 0, memoryWaits: 0 }),
      spansDropped: this.#exporter?.dropped ?? 0,
    };
  }

  trace(traceId: string): Span[] {
    return this.spans.findByTraceId(traceId);
  }

  /** Returns the slowest and the failed recent requests, with the data that may explain them. */
  slow(): SlowResponse {
    const clients = this.#node?.server.clients() ?? [];
    return {
      slow: this.requests.slowest.list(),
      failed: this.requests.failed.list(),
      commits: this.disk.slowest.list(),
      ...this.hotKeys.report(),
      clients: clients.toSorted((a, b) => b.inFlight - a.inFlight).slice(0, MAX_LISTED_CLIENTS),
    };
  }

  events(): LoggedEvent[] {
    return this.log.list();
  }

  /**
   * Updates `#repairedAtMs`. A peer whose last comparison did not end equal keeps its earlier time,
   * or starts from now if it has none.
   */
  #recordComparisons(node: ObservedNodeSource): void {
    const nowMs = this.stopwatch.nowMs();
    const before = this.#repairedAtMs;
    this.#repairedAtMs = new Map();
    for (const { peer, result, agoMs } of node.comparisons()) {
      // The result 'mended' means that the comparison found differences and repaired them all.
      const areEqual = result === 'equal' || result === 'mended';
      this.#repairedAtMs.set(peer, areEqual ? nowMs - agoMs : (before.get(peer) ?? nowMs));
    }
  }
}

const TICK_MS = 100;
/** An event loop delay of at least this is logged as a warning. */
const BLOCKED_MS = 500;

/**
 * Measures event loop delay by how late a timer fires. Node's `monitorEventLoopDelay` would cost an
 * idle node more CPU time.
 */
export class EventLoopMonitor {
  readonly #delay = new Histogram();
  readonly #lastMinute = new RingBuffer<number>(MINUTE_MS / TICK_MS);
  /** When the next tick is due. Infinity makes the first tick count as on time. */
  #dueMs = Infinity;

  constructor(private readonly log: Log) {}

  /** Call this every {@link TICK_MS}. */
  tick(nowMs: number): void {
    const lateMs = Math.max(nowMs - this.#dueMs, 0);
    this.#dueMs = nowMs + TICK_MS;
    this.#delay.observe(lateMs);
    this.#lastMinute.add(lateMs);
    if (lateMs < BLOCKED_MS) return;
    const ms = Math.round(lateMs);
    this.log.warn({ event: 'node.blocked', ms }, `the node was busy or paused for ${ms} ms`);
  }

  report(): LoopLoad {
    return { delay: this.#delay.report(), worstMs: Math.max(0, ...this.#lastMinute.list()) };
  }
}
