import { setTimeout as sleep } from 'node:timers/promises';
import { judge } from '../../sim/run.js';
import type { Violation } from '../../sim/check/evidence.js';
import type { HistoryEntry } from '../../sim/clients/history.js';
import type { Surroundings } from '../../sim/clients/recorded-client.js';
import { Recorder } from '../../sim/clients/recorder.js';
import { createStream } from '../../sim/world/seed.js';
import { damageAllNodes } from './bad-blocks.js';
import { writeBulk } from './bulk.js';
import { ChaosClient } from './client.js';
import {
  isTemporary,
  recover,
  untilEqual,
  type ChaosCluster,
  type ChaosClusterOptions,
} from './cluster.js';
import { evidenceOf } from './evidence.js';
import type { Fault } from './faults.js';
import { act, pickKey, type KeyKind, type KeyPlan } from './workload.js';
import { ChaosWatcher } from './watcher.js';
import { Bank } from './bank.js';

export interface ChaosOptions extends ChaosClusterOptions {
  readonly seed: number;
  /** The run has at least this many operations, and at least `rounds` faults of every kind. */
  readonly operations: number;
  readonly rounds: number;
  /** The minimum number of further operations after all faults have ended. Default: 0. */
  readonly calmOperations?: number;
  readonly clients: number;
  /** The mean pause of a client between two operations. */
  readonly thinkMs: number;
  /** The mean duration of a fault. */
  readonly faultMs: number;
  /** The mean time from the start of one fault to the start of the next. */
  readonly gapMs: number;
  readonly keys: KeyPlan;
  /** After this time, faults end even if `operations` or `rounds` has not been reached. */
  readonly withinMs: number;
  /** After the other faults, every node gets a bad block. Needs `disks`. */
  readonly endsWithBadBlocks?: boolean;
  /** Runs instead of the faults, for example to upgrade the cluster. */
  readonly scenario?: Scenario;
}

export type Scenario = (problem: (text: string) => void) => Promise<void>;

export interface ChaosResult {
  readonly history: readonly HistoryEntry[];
  readonly violations: readonly Violation[];
  /** Failures that no law covers, such as a node that exited or an unexpected error. */
  readonly problems: readonly string[];
  readonly faults: ReadonlyMap<string, number>;
  /** In a run on hosts, a line about the number of sockets. */
  readonly sockets?: string | undefined;
  /** Excludes the time to start and stop the nodes. */
  readonly elapsedMs: number;
  readonly judgedMs: number;
}

const MAX_CONCURRENT_FAULTS = 2;
const POLL_MS = 25;
const PROGRESS_INTERVAL_MS = 5_000;
/** A node that has lost data waits for a minute before it is rebuilt. */
const RECOVER_WITHIN_MS = 150_000;
/** The load continues for at least this long after everything is healed. */
const CALM_MS = 1_000;
/** After a clock is corrected, pages in flight may carry its wrong times for this long. */
const SKEW_LINGERS_MS = 6_000;
const MAX_FINAL_READ_ATTEMPTS = 20;
const KINDS: readonly KeyKind[] = ['lin', 'lin', 'mix', 'mix', 'key'];

/**
 * Makes one run on real processes: load and faults, then recovery, a last read of every key, and
 * the checks of the history.
 */
export function chaos(
  chaosOptions: ChaosOptions,
  cluster: ChaosCluster,
  signal: AbortSignal,
  tell: (line: string) => void,
): Promise<ChaosResult> {
  return new Run(chaosOptions, cluster, signal, tell).execute();
}

class Run implements Surroundings {
  readonly recorder: Recorder;
  readonly #chaosOptions: ChaosOptions;
  readonly #cluster: ChaosCluster;
  readonly #signal: AbortSignal;
  readonly #tell: (line: string) => void;
  readonly #startMs = performance.now();
  readonly #problems = new Set<string>();
  readonly #faultCounts = new Map<string, number>();
  readonly #watchers: ChaosWatcher[] = [];
  #clocksRightFromMs = 0;
  #order = 0;
  #tokens = 0;

  constructor(
    chaosOptions: ChaosOptions,
    cluster: ChaosCluster,
    signal: AbortSignal,
    tell: (line: string) => void,
  ) {
    this.#chaosOptions = chaosOptions;
    this.#cluster = cluster;
    this.#signal = signal;
    this.#tell = tell;
    for (const name of cluster.faults.keys()) this.#faultCounts.set(name, 0);
    const elapsedMs = (): number => this.#elapsedMs();
    this.recorder = new Recorder({
      get nowMs() {
        return elapsedMs();
      },
      nextOrder: () => this.#order++,
    });
  }

  nextToken(): string {
    return `v${this.#tokens++}`;
  }

  problem(text: string): void {
    this.#problems.add(text);
  }

  holders(): undefined {
    return undefined;
  }

  async execute(): Promise<ChaosResult> {
    const { seed } = this.#chaosOptions;
    const clients = Array.from({ length: this.#chaosOptions.clients }, (_, i) => {
      const name = `c${i + 1}`;
      return new ChaosClient(this, name, createStream(seed, name));
    });
    let bank: Bank | undefined;
    try {
      const { entrances } = this.#cluster;
      await Promise.all(
        clients.map((client, i) => client.connect(entrances[i % entrances.length]!)),
      );
      // An upgrade begins on a release without watches and transactions.
      if (this.#chaosOptions.scenario === undefined) {
        await this.#startWatchers();
        bank = await Bank.open(this.#cluster.endpoints, (text) => this.problem(text));
      }
      const calm = new AbortController();
      const loads = clients.map((client) => this.#load(client, calm.signal));
      if (bank) loads.push(bank.run(seed, () => !calm.signal.aborted && !this.#signal.aborted));
      if (this.#chaosOptions.disks)
        loads.push(
          writeBulk(this.#cluster.endpoints, AbortSignal.any([calm.signal, this.#signal])),
        );
      const { scenario } = this.#chaosOptions;
      if (scenario === undefined) await this.#injectFaults();
      else
        await scenario((text) => this.problem(text)).catch((error: unknown) =>
          this.problem(String(error)),
        );
      this.#tell(`${this.recorder.begun} operations; waiting for all nodes to be well`);
      let hasRecovered = await this.#succeeds(recover(this.#cluster, RECOVER_WITHIN_MS));
      this.#clocksRightFromMs = Math.min(
        this.#clocksRightFromMs,
        this.#elapsedMs() + SKEW_LINGERS_MS,
      );
      if (hasRecovered && this.#chaosOptions.endsWithBadBlocks) {
        this.#tell(`${this.recorder.begun} operations; damaging a block on every node`);
        this.#faultCounts.set('bad blocks on all', 1);
        const stream = createStream(seed, 'blocks');
        hasRecovered = await this.#succeeds(
          damageAllNodes(this.#cluster, stream, RECOVER_WITHIN_MS),
        );
      }
      const enough = this.recorder.begun + (this.#chaosOptions.calmOperations ?? 0);
      do await sleep(CALM_MS);
      while (this.recorder.begun < enough && !this.#signal.aborted);
      calm.abort();
      await Promise.all(loads);
      this.#signal.throwIfAborted();
      // Each last read would fail only after all its timeouts. Without them, all writes look lost.
      if (!hasRecovered) return { ...this.#checkHistory(), violations: [] };
      await this.#readAll(clients);
      await bank?.judge(this.#tell);
      await this.#succeeds(untilEqual(this.#cluster, RECOVER_WITHIN_MS));
      await Promise.all(this.#watchers.map((watcher) => watcher.finish(RECOVER_WITHIN_MS))).catch(
        (error: unknown) => this.problem(String(error)),
      );
      this.#checkForExits();
    } finally {
      await bank?.close();
      await Promise.all([...clients, ...this.#watchers].map((client) => client.close()));
    }
    // Besides the clients, there were two watchers, the bank and the writer of large values.
    const judging = this.#cluster.judgeSockets?.(clients.length + 4);
    const sockets = await judging?.catch((error: unknown) => {
      this.problem(String(error));
      return 'too many';
    });
    return { ...this.#checkHistory(), sockets };
  }

  async #startWatchers(): Promise<void> {
    const trusted = (): number => this.#clocksRightFromMs;
    this.#watchers.push(
      new ChaosWatcher('', Infinity, trusted),
      new ChaosWatcher('mix/', 100, trusted),
    );
    // Rounded up, because `Date.now` cuts off parts of a millisecond.
    const startWallMs = Date.now() + 1 - this.#elapsedMs();
    for (const watcher of this.#watchers) await watcher.start(this.#cluster.endpoints, startWallMs);
  }

  /** Returns whether `action` succeeded. Records a failure of the nodes as a problem of the run. */
  async #succeeds(action: Promise<void>): Promise<boolean> {
    try {
      await action;
      return true;
    } catch (error) {
      if (!isTemporary(error)) throw error;
      this.problem(String(error));
      return false;
    }
  }

  async #load(client: ChaosClient, calm: AbortSignal): Promise<void> {
    const { thinkMs, keys } = this.#chaosOptions;
    while (!calm.aborted && !this.#signal.aborted) {
      await client.think(thinkMs);
      const kind = client.stream.pick(KINDS);
      await act(client, kind, pickKey(client.stream, kind, this.recorder.begun, keys));
    }
  }

  /** Draws faults from a shuffled deck, so that all kinds occur equally often. They may overlap. */
  async #injectFaults(): Promise<void> {
    const { seed, gapMs, faultMs } = this.#chaosOptions;
    const stream = createStream(seed, 'faults');
    let deck: string[] = [];
    const skews = new Set<Fault>();
    let activeFaults: { readonly fault: Fault; readonly endMs: number }[] = [];
    let nextMs = this.#elapsedMs() + gapMs;
    let nextProgressMs = this.#elapsedMs() + PROGRESS_INTERVAL_MS;
    while (this.#needsMoreFaults()) {
      await sleep(POLL_MS);
      this.#checkForExits();
      const nowMs = this.#elapsedMs();
      if (nowMs >= nextProgressMs) {
        nextProgressMs = nowMs + PROGRESS_INTERVAL_MS;
        const now = activeFaults.map(({ fault }) => fault.what).join('; ') || 'no fault';
        const sum = [...this.#faultCounts.values()].reduce((a, b) => a + b, 0);
        this.#tell(`${this.recorder.begun} operations, ${sum} faults; now: ${now}`);
      }
      if (!activeFaults.some(({ fault }) => skews.has(fault))) {
        this.#clocksRightFromMs = Math.min(this.#clocksRightFromMs, nowMs + SKEW_LINGERS_MS);
      }
      const over = activeFaults.filter(({ endMs }) => endMs <= nowMs);
      activeFaults = activeFaults.filter(({ endMs }) => endMs > nowMs);
      for (const { fault } of over) {
        const ended = await catchTemporary(fault.end());
        if (ended === FAILED) activeFaults.push({ fault, endMs: this.#elapsedMs() + POLL_MS * 10 });
      }
      if (nowMs < nextMs || activeFaults.length >= MAX_CONCURRENT_FAULTS) continue;
      nextMs = nowMs + stream.exponential(gapMs);
      if (deck.length === 0) deck = stream.shuffled([...this.#faultCounts.keys()]);
      const name = deck.pop() as string;
      if (name === 'skew') this.#clocksRightFromMs = Infinity;
      const fault = await catchTemporary(this.#cluster.faults.get(name)!(stream));
      if (fault === FAILED || fault === undefined) {
        // Try this kind again after all the others.
        deck.unshift(name);
        continue;
      }
      if (name === 'skew') skews.add(fault);
      this.#faultCounts.set(name, (this.#faultCounts.get(name) ?? 0) + 1);
      activeFaults.push({ fault, endMs: this.#elapsedMs() + stream.between(0.3, 1.7) * faultMs });
    }
  }

  #needsMoreFaults(): boolean {
    if (this.#signal.aborted || this.#elapsedMs() > this.#chaosOptions.withinMs) return false;
    if (this.recorder.begun < this.#chaosOptions.operations) return true;
    return [...this.#faultCounts.values()].some((count) => count < this.#chaosOptions.rounds);
  }

  #checkForExits(): void {
    for (const id of this.#cluster.ids)
      if (this.#cluster.conditionOf(id) === 'died') this.problem(`${id} ended by itself`);
  }

  /** Reads the final value of every key, with retries. */
  async #readAll(clients: readonly ChaosClient[]): Promise<void> {
    const keys = [...new Set(this.recorder.history().map(({ key }) => key))];
    this.#tell(`${this.recorder.begun} operations; reading ${keys.length} keys once more`);
    const readNext = async (client: ChaosClient): Promise<void> => {
      for (let key = keys.pop(); key !== undefined; key = keys.pop()) {
        const level = key.startsWith('key/') ? 'QUORUM' : 'LINEARIZABLE';
        if (!(await readWithRetries(client, key, level)))
          this.problem(`${key} cannot be read any more`);
      }
    };
    await Promise.all(clients.map(readNext));
  }

  #checkHistory(): ChaosResult {
    const elapsedMs = this.#elapsedMs();
    const history = this.recorder.history();
    const evidence = evidenceOf(history, this.#cluster.members);
    const violations = [
      ...judge(history, evidence),
      ...this.#watchers.flatMap((watcher) => watcher.judge(history, evidence)),
    ];
    for (const { prefix, events } of this.#watchers) {
      const resolved = events.filter(({ type }) => type === 'resolved').length;
      this.#tell(
        `watcher of "${prefix}": ${events.length} changes judged, ${resolved} of them resolved`,
      );
    }
    const judgedMs = this.#elapsedMs() - elapsedMs;
    const problems = [...this.#problems, ...listFailedAssertions(this.#cluster)];
    return { history, violations, problems, faults: this.#faultCounts, elapsedMs, judgedMs };
  }

  #elapsedMs(): number {
    return performance.now() - this.#startMs;
  }
}

/** Returns each node's first failed assertion. The other replicas can hide it from all clients. */
function listFailedAssertions(cluster: ChaosCluster): string[] {
  return cluster.ids.flatMap((id) => {
    const lines = cluster.logOf(id).split('\n');
    const failure = lines.find((line) => line.includes('"assertion.failed"'));
    return failure === undefined ? [] : `${id} failed an assertion: ${failure}`;
  });
}

async function readWithRetries(
  client: ChaosClient,
  key: string,
  level: 'QUORUM' | 'LINEARIZABLE',
): Promise<boolean> {
  const ask = { level, timeoutMs: 3_000 };
  for (let times = 0; times < MAX_FINAL_READ_ATTEMPTS; times++) {
    const isRead =
      level === 'QUORUM' ? (await client.get(key, ask)) !== undefined : await client.look(key, ask);
    if (isRead) return true;
    await sleep(100);
  }
  return false;
}

const FAILED = Symbol('failed temporarily');

async function catchTemporary<T>(action: Promise<T>): Promise<T | typeof FAILED> {
  try {
    return await action;
  } catch (error) {
    if (isTemporary(error)) return FAILED;
    throw error;
  }
}
