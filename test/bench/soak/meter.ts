import { join } from 'node:path';
import { Latencies } from '../../../cli/admin/latencies.js';
import { KvError } from '../../../src/index.js';
import { askAs } from '../../support/unary-calls.js';
import { anonBytesOf, busySeconds } from '../speed/kernel-counts.js';
import { bytesIn, sum } from '../speed/measured.js';
import type { QuorateCluster } from '../speed/quorate.js';
import type { NodeSample, Sample } from './samples.js';

/** What has happened since the last sample. */
class Interval {
  readonly startMs = performance.now();
  readonly busySecondsAtStart = busySeconds();
  readonly latencies = new Map<string, Latencies>();
  readonly succeeded: Record<string, number> = {};
  readonly peakBytes: number[] = [];
  readonly restarts: number[] = [];
  failed = 0;
}

/** Measures the operations and the nodes of a run, which begins when the meter is created. */
export class Meter {
  /** The first problem of each operation or check. Any problem fails the run. */
  readonly problems = new Map<string, string>();
  /** The kinds whose latest operation has failed, with its error. */
  readonly failing = new Map<string, unknown>();
  readonly #startMs = performance.now();
  #interval = new Interval();

  constructor(private readonly cluster: QuorateCluster) {}

  /** Runs an operation, and counts its outcome. Never rejects. */
  async count(kind: string, operation: () => Promise<unknown>): Promise<void> {
    try {
      await operation();
      this.failing.delete(kind);
      const { succeeded } = this.#interval;
      succeeded[kind] = (succeeded[kind] ?? 0) + 1;
    } catch (error) {
      this.failing.set(kind, error);
      if (!(error instanceof KvError) || error.code === 'INTERNAL') this.noteProblem(kind, error);
      else if (this.#interval.failed++ === 0) console.error(`${kind} failed: ${String(error)}`);
    }
  }

  /** Like `count`, and records the latency since `dueMs`. */
  async time(kind: string, operation: () => Promise<unknown>, dueMs: number): Promise<void> {
    await this.count(kind, operation);
    const { latencies } = this.#interval;
    if (!latencies.has(kind)) latencies.set(kind, new Latencies());
    latencies.get(kind)?.record(performance.now() - dueMs);
  }

  noteProblem(name: string, error: unknown): void {
    if (this.problems.has(name)) return;
    this.problems.set(name, `${name}: ${String(error)}`);
    console.error(`PROBLEM in ${this.problems.get(name)}`);
  }

  noteRestart(): void {
    this.#interval.restarts.push(this.#minute());
  }

  async readMemory(): Promise<void> {
    for (const [at, pid] of this.cluster.pids.entries()) {
      const bytes = await anonBytesOf(pid).catch(() => 0);
      const { peakBytes } = this.#interval;
      peakBytes[at] = Math.max(peakBytes[at] ?? 0, bytes);
    }
  }

  async takeSample(): Promise<Sample> {
    const [ended, next] = [this.#interval, new Interval()];
    this.#interval = next;
    const { latencies, succeeded, failed, restarts, peakBytes } = ended;
    const seconds = (next.startMs - ended.startMs) / 1_000;
    const cpuSeconds = (await next.busySecondsAtStart) - (await ended.busySecondsAtStart);
    const timed = [...latencies].toSorted(([a], [b]) => a.localeCompare(b));
    return {
      minute: this.#minute(),
      rate: Math.round(sum(timed.map(([kind]) => succeeded[kind] ?? 0)) / seconds),
      p99Ms: Object.fromEntries(timed.map(([kind, each]) => [kind, each.summary().p99Ms])),
      succeeded,
      failed,
      restarts,
      busyCores: Number((cpuSeconds / seconds).toFixed(2)),
      clientHeapMiB: toMiB(process.memoryUsage().heapUsed),
      nodes: await Promise.all(peakBytes.map((bytes, at) => this.#sampleNode(at, bytes))),
    };
  }

  async #sampleNode(at: number, peakBytes: number): Promise<NodeSample> {
    const endpoint = this.cluster.endpoints[at] as string;
    const status = await askAs('', endpoint, (client) => client.status()).catch(() => undefined);
    const resources = status?.load?.resources;
    return {
      memoryMiB: toMiB(peakBytes),
      diskMiB: toMiB(bytesIn(join(this.cluster.folder, `n${at + 1}`))),
      heapMiB: resources && toMiB(resources.heapBytes),
      keys: status?.contents?.keys,
      tombstones: status?.contents?.tombstones,
      indexCapacity: resources?.indexCapacity,
      openFiles: resources?.openFiles,
    };
  }

  #minute(): number {
    return Number(((performance.now() - this.#startMs) / 60_000).toFixed(2));
  }
}

function toMiB(bytes: number): number {
  return Number((bytes / 2 ** 20).toFixed(1));
}
