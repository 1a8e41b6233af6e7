// The SDK's detector for slow or frozen nodes. When a node stops responding, it and some other
// nodes are sent the same probes: a read and a ping. If the node is clearly slower, it is marked as
// lagging, and requests avoid it until it recovers.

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

/**
 * Returns the options for a probe read. The probe for a zone-local request stays in that zone, so
 * that it works while other zones are unreachable.
 */
export function probeOptionsFor({ level = 'QUORUM', zone }: RouteRequest['options']): CallOptions {
  return isLocal(level) ? { ...PROBE_OPTIONS, level, zone } : PROBE_OPTIONS;
}

/** Resolves with whether the node responded. */
type Probe = (node: NodeState) => Promise<boolean>;

/** The result of a long poll that was abandoned because its node lags. */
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
 * Determines whether an unresponsive node lags behind the others, and when it has recovered.
 *
 * Every decision compares nodes with each other. A fixed timeout would mark all of them when the
 * cluster, the network or this process is slow.
 */
export class LaggingNodes {
  /** For each node with long polls in flight, the callbacks that abandon them if the node lags. */
  readonly #held = new Map<NodeState, Set<() => void>>();
  #isLookingForOther = false;
  #dials = 0;

  constructor(private readonly connection: Surroundings) {}

  /**
   * Probes `node`, and marks it as lagging for as long as it is slower than another node by
   * `minLagMs` or more. `key` must be one that the caller is allowed to access.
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
    // Probe the key's successor, which is probably absent and so cheap to read. Use the key itself
    // if it is reserved or at the size limit: a node would reject its successor without contacting
    // its peers, and would appear healthy.
    const mayReadNext = key.length < connection.limits.maxKeyBytes && !isReserved(key);
    const probed = mayReadNext ? keyAfter(key) : key;
    const readKey: Probe = (one) => read(one, probed, options, connection.nowMs());
    if (mayProbe) void this.#probeUntilWell(node, readKey, leastMs);
    if (mayLook) void this.#lookUnless(this.#isServed(node, readKey));
  }

  /**
   * Redials endpoints such as load balancers to reach another node. Called when no connected node
   * can serve a request.
   */
  lookForOther(): void {
    if (this.#mayLook) void this.#lookUnless(false);
  }

  /**
   * Returns whether `node` has responded to a ping sent after `sinceMs`. Sends one if none was sent
   * since then.
   */
  answersPings(node: NodeState, sinceMs: number): boolean {
    if (node.pingedAtMs <= sinceMs) {
      const nowMs = (node.pingedAtMs = this.connection.nowMs());
      void ping(node).then((isAnswered) => isAnswered && (node.answeredPingAtMs = nowMs));
    }
    return node.answeredPingAtMs > sinceMs;
  }

  /**
   * Runs a long poll: a call that the node keeps open on purpose, so that a missing response is no
   * sign of failure. The node is pinged instead. If it lags and `mayAbandon` returns true, the call
   * fails with UNAVAILABLE.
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

  /**
   * Resolves with the result of `promise`, or with undefined if it is still pending at `untilMs`.
   */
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

  /**
   * Redials indirect endpoints unless `isServed`, and then backs off. Behind a load balancer, there
   * may be no other node to compare with or fail over to until one is dialed.
   */
  async #lookUnless(isServed: boolean | Promise<boolean>): Promise<void> {
    const { connection } = this;
    this.#isLookingForOther = true;
    if (await isServed) this.#dials = 0;
    else connection.map.dialAgain();
    await connection.pause(backoffMs(DIAL_BACKOFF, this.#dials++, 1), connection.leaving);
    this.#isLookingForOther = false;
  }

  /**
   * Returns whether any connected node serves a read within the time that is normal for `node`. A
   * timeout is excused while the node's link is transferring a large message.
   */
  async #isServed(node: NodeState, readKey: Probe): Promise<boolean> {
    const { connection } = this;
    const reads = connection.map.nodes.filter(({ open }) => open).map(readKey);
    const usualMs = node.times.plain.silenceMs(SILENCE_MS.linear + 2 * node.distanceMs);
    const isServed = await this.until(connection.nowMs() + usualMs, anyOf(reads));
    return isServed ?? node.link.isTransferring === true;
  }

  /**
   * Probes `node` until it no longer lags. A read also tests the node's connections to its peers,
   * and a ping still works when no node can reach a quorum for the key.
   */
  async #probeUntilWell(node: NodeState, readKey: Probe, leastMs: number): Promise<void> {
    const { connection } = this;
    node.probedAtMs = Infinity;
    for (let probes = 0; node.open; probes++) {
      const verdicts = [readKey, ping].map((probe) => this.#lags(node, probe, leastMs));
      if (!(await anyOf(verdicts))) break;
      node.lagging = true;
      for (const leave of this.#held.get(node) ?? []) leave();
      await connection.pause(backoffMs(PROBE_BACKOFF, probes, 1), connection.leaving);
      // Leave the node marked, so that the last requests of a closing connection still avoid it.
      if (connection.leaving.aborted) return;
    }
    node.lagging = false;
    node.probedAtMs = connection.nowMs();
  }

  /**
   * Returns whether another node responds to the probe in less than half the time that `node`
   * takes, and at least `minLagMs` sooner.
   */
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
    // The probe of a busy node queues behind other calls, so do not mark a node that is making
    // progress.
    const { plain, page, linear, commit } = node.times;
    const hasAnswered = [plain, page, linear, commit].some(
      ({ answeredMs }) => answeredMs > sentAtMs,
    );
    return node.lagging || !(hasAnswered || node.link.isTransferring === true);
  }
}

/** Resolves with true as soon as any of the promises does, and otherwise with false. */
function anyOf(all: readonly Promise<boolean>[]): Promise<boolean> {
  return new Promise((resolve) => {
    for (const one of all) void one.then((isTrue) => isTrue && resolve(true));
    void Promise.all(all).finally(() => resolve(false));
  });
}

async function ping({ link }: NodeState): Promise<boolean> {
  return (await link.ping(PROBE_BACKOFF.maxMs)).kind === 'pong';
}

/**
 * Sends a probe read, and resolves with whether it succeeded. An error does not count, because a
 * node can reject a read without contacting its peers.
 */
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
