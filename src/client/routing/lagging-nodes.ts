import { NO_BYTES } from '../../core/bytes.js';
import { Cancellation, type CallSignal } from '../../core/cancellation.js';
import type { Limits } from '../../core/limits.js';
import { backoffMs } from '../../core/load/backoff.js';
import { MIN_SILENCE_MS } from '../../core/load/tuning.js';
import { isLocal } from '../../core/quorums/consistency.js';
import { isReserved } from '../../core/reserved-keys.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { PLAIN, type CallOptions, type NodeFailure } from '../../io/messages/link.js';
import type { Timers } from '../../io/ports/timers.js';
import {
  DIAL_BACKOFF,
  HEARTBEAT_MS,
  OTHERS_PROBED,
  PING_INTERVAL_MS,
  PROBE_BACKOFF,
  SILENCE_MS,
} from '../tuning.js';
import type { ClusterMap } from './cluster-map.js';
import type { NodeState } from './node-state.js';
import type { RouteRequest } from './route-cost.js';

const PROBE_OPTIONS: CallOptions = { ...PLAIN, level: 'QUORUM', probe: true };

/** The probe for a local request stays in its zone, so that it works while other zones are cut off. */
export function probeOptionsFor({ level = 'QUORUM', zone }: RouteRequest['options']): CallOptions {
  return isLocal(level) ? { ...PROBE_OPTIONS, level, zone } : PROBE_OPTIONS;
}

/** Resolves with whether the node has answered. */
type Probe = (node: NodeState) => Promise<boolean>;

const LEFT: NodeFailure = {
  kind: 'failure',
  code: 'UNAVAILABLE',
  outcome: 'none',
  message: 'it stopped answering',
};

/** The parts of a `Connection` that are needed here. */
interface Surroundings {
  readonly map: ClusterMap;
  readonly limits: Limits;
  readonly deadlines: Timers;
  readonly leaving: AbortSignal;
  nowMs(): number;
  pause(delayMs: number, signal: AbortSignal): Promise<void>;
}

/**
 * Finds out whether a silent node lags behind the others, and when it is well again.
 *
 * Every verdict compares two nodes. A time limit alone would condemn all of them when the cluster,
 * the network or this process is slow.
 */
export class LaggingNodes {
  /** For each node that holds calls open: what each of them does when the node lags. */
  readonly #held = new Map<NodeState, Set<() => void>>();
  #isLookingForOther = false;
  #dials = 0;

  constructor(private readonly connection: Surroundings) {}

  /**
   * Probes `node`, and avoids it for as long as it lags by `leastMs` or more. `key` is one that the
   * caller may use.
   */
  suspect(
    node: NodeState,
    key: Uint8Array,
    leastMs = MIN_SILENCE_MS,
    options = PROBE_OPTIONS,
  ): void {
    const { connection } = this;
    const mayProbe = connection.nowMs() - node.probedAtMs >= SILENCE_MS.plain;
    const mayLook = this.#mayLook;
    if (!mayProbe && !mayLook) return;
    // The next key is most likely absent, so cheap to read. But a node refuses too long a key
    // without asking its peers, and would seem well. The same goes for the key after a reserved one.
    const mayReadNext = key.length < connection.limits.maxKeyBytes && !isReserved(key);
    const probed = mayReadNext ? keyAfter(key) : key;
    const readKey: Probe = (one) => read(one, probed, options, connection.nowMs());
    if (mayProbe) void this.#probeUntilWell(node, readKey, leastMs);
    if (mayLook) void this.#lookUnless(this.#isServed(node, readKey));
  }

  /** For a caller that none of the connected nodes can serve. See `ClusterMap.dialAgain`. */
  lookForOther(): void {
    if (this.#mayLook) void this.#lookUnless(false);
  }

  /** Whether `node` has answered a ping that was sent after `sinceMs`. If none was, sends one. */
  answersPings(node: NodeState, sinceMs: number): boolean {
    if (node.pingedAtMs <= sinceMs) {
      const nowMs = (node.pingedAtMs = this.connection.nowMs());
      void ping(node).then((isAnswered) => isAnswered && (node.answeredPingAtMs = nowMs));
    }
    return node.answeredPingAtMs > sinceMs;
  }

  /**
   * Makes a call that the node holds open on purpose, so that its silence says nothing. Pings show
   * whether the node is there. If it lags and `mayLeave` agrees, the call fails with UNAVAILABLE.
   */
  async hold<T>(
    node: NodeState,
    key: Uint8Array,
    signal: CallSignal | undefined,
    mayLeave: () => boolean,
    call: (signal: CallSignal) => Promise<T>,
  ): Promise<T | NodeFailure> {
    const own = new Cancellation();
    const abort = (): void => own.abort();
    const leave = (): void => (mayLeave() ? own.abort() : undefined);
    let held = this.#held.get(node);
    if (held === undefined) {
      this.#held.set(node, (held = new Set()));
      void this.#pingWhileHeld(node, key, held);
    }
    held.add(leave);
    if (signal?.aborted === true) abort();
    signal?.addEventListener('abort', abort);
    try {
      const answer = await call(own);
      return own.aborted && signal?.aborted !== true ? LEFT : answer;
    } finally {
      held.delete(leave);
      signal?.removeEventListener('abort', abort);
    }
  }

  /** Resolves with undefined if `answer` has not come at `untilMs`. */
  until<T>(untilMs: number, answer: Promise<T>): Promise<T | undefined> {
    const { connection } = this;
    return new Promise((resolve, reject) => {
      const waitMs = Math.max(Math.ceil(untilMs - connection.nowMs()), 1);
      const cancel = connection.deadlines.after(waitMs, () => resolve(undefined));
      answer.then(resolve, reject).finally(cancel);
    });
  }

  async #pingWhileHeld(node: NodeState, key: Uint8Array, held: Set<() => void>): Promise<void> {
    const { connection } = this;
    for (;;) {
      await connection.pause(HEARTBEAT_MS, connection.leaving);
      if (held.size === 0 || connection.leaving.aborted) break;
      if (node.lagging) for (const leave of held) leave();
      const untilMs = connection.nowMs() + SILENCE_MS.plain + node.distanceMs;
      if (!(await this.until(untilMs, ping(node)))) this.suspect(node, key);
    }
    this.#held.delete(node);
  }

  get #mayLook(): boolean {
    return !this.#isLookingForOther && this.connection.map.waysIn.length > 0;
  }

  /** Behind a balancer there may be no other node to compare with or to ask, until one is dialled. */
  async #lookUnless(isServed: boolean | Promise<boolean>): Promise<void> {
    const { connection } = this;
    this.#isLookingForOther = true;
    if (await isServed) this.#dials = 0;
    else connection.map.dialAgain();
    await connection.pause(backoffMs(DIAL_BACKOFF, this.#dials++, 1), connection.leaving);
    this.#isLookingForOther = false;
  }

  /** Whether any connected node serves a read in the time that is usual for `node`. */
  async #isServed(node: NodeState, readKey: Probe): Promise<boolean> {
    const { connection } = this;
    const reads = connection.map.nodes.filter(({ open }) => open).map(readKey);
    const usualMs = node.times.plain.silenceMs(SILENCE_MS.linear + 2 * node.distanceMs);
    const isServed = await this.until(connection.nowMs() + usualMs, anyOf(reads));
    return isServed ?? node.link.isTransferring === true;
  }

  /** A read needs the node's peers. A ping tells more if no node finds a majority for the key. */
  async #probeUntilWell(node: NodeState, readKey: Probe, leastMs: number): Promise<void> {
    const { connection } = this;
    node.probedAtMs = Infinity;
    for (let probes = 0; node.open; probes++) {
      const verdicts = [readKey, ping].map((probe) => this.#lags(node, probe, leastMs));
      if (!(await anyOf(verdicts))) break;
      node.lagging = true;
      for (const leave of this.#held.get(node) ?? []) leave();
      await connection.pause(backoffMs(PROBE_BACKOFF, probes, 1), connection.leaving);
      // The last requests of a connection that closes still go around it.
      if (connection.leaving.aborted) return;
    }
    node.lagging = false;
    node.probedAtMs = connection.nowMs();
  }

  /** Whether another node answers a probe in less than half of the time that `node` takes. */
  async #lags(node: NodeState, probe: Probe, leastMs: number): Promise<boolean> {
    const { connection } = this;
    const sentAtMs = connection.nowMs();
    const isMute = (one: NodeState) =>
      Number(sentAtMs - one.answeredPingAtMs > 2 * PING_INTERVAL_MS);
    const others = connection.map.nodes
      .filter((other) => other !== node && other.open && !other.lagging)
      .sort((a, b) => isMute(a) - isMute(b) || a.distanceMs - b.distanceMs)
      .slice(0, OTHERS_PROBED);
    if (others.length === 0) return false;
    const own = probe(node);
    void own.then((isAnswered) => isAnswered && (node.answeredProbeAtMs = sentAtMs));
    if (!(await anyOf([own, ...others.map(probe)]))) return false;
    const nowMs = connection.nowMs();
    if (await this.until(nowMs + Math.max(nowMs - sentAtMs, leastMs), own)) return false;
    // The probe of a busy node waits behind other calls.
    const { plain, page, linear, commit } = node.times;
    const hasAnswered = [plain, page, linear, commit].some(
      ({ answeredMs }) => answeredMs > sentAtMs,
    );
    return node.lagging || !(hasAnswered || node.link.isTransferring === true);
  }
}

/** Resolves with true as soon as one of the promises does. */
function anyOf(all: readonly Promise<boolean>[]): Promise<boolean> {
  return new Promise((resolve) => {
    for (const one of all) void one.then((isTrue) => isTrue && resolve(true));
    void Promise.all(all).finally(() => resolve(false));
  });
}

async function ping({ link }: NodeState): Promise<boolean> {
  return (await link.ping(PROBE_BACKOFF.maxMs)).kind === 'pong';
}

/** A refusal is no answer: a node refuses at once, without asking its peers. */
function read(
  node: NodeState,
  key: Uint8Array,
  options: CallOptions,
  nowMs: number,
): Promise<boolean> {
  node.unservedSinceMs = Math.min(node.unservedSinceMs, nowMs);
  return new Promise((resolve) => {
    node.link.send({
      kind: 'get',
      key,
      record: NO_BYTES,
      options,
      fresh: false,
      timeoutMs: PROBE_BACKOFF.maxMs,
      onAnswer({ code }) {
        if (code === undefined) node.unservedSinceMs = Infinity;
        resolve(code === undefined);
      },
    });
  });
}
