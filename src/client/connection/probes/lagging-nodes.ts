import { NO_BYTES } from '../../../core/bytes.js';
import type { Limits } from '../../../core/limits.js';
import { backoffMs, NO_JITTER } from '../../../core/load/backoff.js';
import { MIN_SILENCE_MS } from '../../../core/load/tuning.js';
import { isLocal } from '../../../core/quorums/consistency.js';
import { isReserved } from '../../../core/reserved-keys.js';
import { keyAfter } from '../../../core/scans/key-range.js';
import { DEFAULT_CALL_OPTIONS, type CallOptions } from '../../../io/messages/link.js';
import type { Timers } from '../../../io/ports/timers.js';
import type { Discovery } from '../discovery/discovery.js';
import { DIAL_BACKOFF, OTHER_NODES_PROBED, PROBE_BACKOFF, SILENCE_MS } from '../tuning.js';
import type { ClusterMap } from '../discovery/cluster-map.js';
import type { NodeState } from '../nodes/node-state.js';
import type { RouteRequest } from '../routing/router.js';

const PROBE_OPTIONS: CallOptions = { ...DEFAULT_CALL_OPTIONS, level: 'QUORUM', probe: true };

/**
 * Returns the options for a probe read. The probe for a zone-local request stays in that zone, so
 * that it works while other zones are unreachable.
 */
export function buildProbeOptions({
  level = 'QUORUM',
  zone,
}: RouteRequest['options']): CallOptions {
  return isLocal(level) ? { ...PROBE_OPTIONS, level, zone } : PROBE_OPTIONS;
}

/** Resolves with whether the node responded. */
type Probe = (node: NodeState) => Promise<boolean>;

/** The parts of a `Connection` that are needed here. */
export interface ProbeDeps {
  readonly discovery: Discovery;
  readonly map: ClusterMap;
  readonly limits: Limits;
  readonly deadlines: Timers;
  readonly closingSignal: AbortSignal;
  nowMs(): number;
  pause(delayMs: number, signal: AbortSignal): Promise<void>;
}

/**
 * Determines whether a silent node is lagging, and when it has recovered.
 *
 * Every decision compares nodes with each other. A fixed timeout would declare all nodes lagging
 * when the cluster, the network or this process is slow.
 *
 * Behind a load balancer, the SDK may be connected to only one node. If no connected node serves a
 * read, it therefore dials the load balancer again, in the hope of reaching another.
 */
export class LaggingNodes {
  #isRedialing = false;
  /** The number of redials since a read was last served, which determines the backoff. */
  #redialCount = 0;

  constructor(
    private readonly connection: ProbeDeps,
    private readonly onLagging: (node: NodeState) => void,
  ) {}

  /**
   * Called when `node` is slow to respond. Probes it, and marks it as lagging for as long as it is
   * slower than another node by `minLagMs` or more. The probe reads near `key`, which must be one
   * that the caller is allowed to access.
   */
  probe(
    node: NodeState,
    key: Uint8Array,
    minLagMs = MIN_SILENCE_MS,
    options = PROBE_OPTIONS,
  ): void {
    const { connection } = this;
    const mayProbe = node.health.beginProbe(connection.nowMs());
    const mayRedial = this.#mayRedial;
    if (!mayProbe && !mayRedial) return;
    // Probe the key's successor, which is probably absent and so cheap to read. Use the key itself
    // if it is reserved or at the size limit: a node would reject its successor without contacting
    // its peers, and would appear healthy.
    const mayReadNext = key.length < connection.limits.maxKeyBytes && !isReserved(key);
    const probeKey = mayReadNext ? keyAfter(key) : key;
    const readKey: Probe = (target) => probeRead(target, probeKey, options, connection.nowMs());
    if (mayProbe) void this.#probeUntilRecovered(node, readKey, minLagMs);
    if (mayRedial) void this.#redialUnless(this.#canAnyNodeServe(node, readKey));
  }

  /**
   * Redials endpoints such as load balancers to reach another node. Called when no connected node
   * can serve a request.
   */
  dialOtherNode(): void {
    if (this.#mayRedial) void this.#redialUnless(/* isServed */ false);
  }

  /**
   * Returns whether `node` has responded to a ping sent after `sinceMs`. Sends one if none was sent
   * since then.
   */
  respondsToPings(node: NodeState, sinceMs: number): boolean {
    const nowMs = this.connection.nowMs();
    if (node.health.beginPing(sinceMs, nowMs))
      void ping(node).then((responded) => responded && node.health.onPong(nowMs));
    return node.health.respondedToPingAfter(sinceMs);
  }

  /**
   * Resolves with the result of `promise`, or with undefined if it is still pending at `untilMs`.
   */
  waitUntil<T>(untilMs: number, promise: Promise<T>): Promise<T | undefined> {
    const { connection } = this;
    return new Promise((resolve, reject) => {
      const waitMs = Math.max(Math.ceil(untilMs - connection.nowMs()), 1);
      const cancel = connection.deadlines.after(waitMs, () => resolve(undefined));
      promise.then(resolve, reject).finally(cancel);
    });
  }

  get #mayRedial(): boolean {
    return !this.#isRedialing && this.connection.discovery.dialer.indirectEndpoints.length > 0;
  }

  /**
   * Unless `isServed`, dials the indirect endpoints (such as load balancers) again. Then blocks
   * further redials for a backoff period.
   */
  async #redialUnless(isServed: boolean | Promise<boolean>): Promise<void> {
    const { connection } = this;
    this.#isRedialing = true;
    if (await isServed) this.#redialCount = 0;
    else connection.discovery.dialer.dialIndirectEndpoints();
    await connection.pause(
      backoffMs(DIAL_BACKOFF, this.#redialCount++, NO_JITTER),
      connection.closingSignal,
    );
    this.#isRedialing = false;
  }

  /**
   * Returns whether any connected node serves a read within the time that is normal for `node`. A
   * timeout also returns true while the node's link is transferring a large message, which explains
   * the delay.
   */
  async #canAnyNodeServe(node: NodeState, readKey: Probe): Promise<boolean> {
    const { connection } = this;
    const reads = connection.map.nodes.filter(({ open }) => open).map(readKey);
    // The limit follows the node's recent response times for ordinary (`plain`) requests. The
    // argument is its lower bound.
    const usualMs = node.health.responseTimes.plain.silenceThresholdMs(
      SILENCE_MS.linear + 2 * node.roundTrips.minMs,
    );
    const isServed = await this.waitUntil(connection.nowMs() + usualMs, anyTrue(reads));
    return isServed ?? node.link.isTransferring === true;
  }

  /**
   * Probes `node` until it no longer lags. A read also tests the node's connections to its peers,
   * and a ping still works when no node can reach a quorum for the key.
   */
  async #probeUntilRecovered(node: NodeState, readKey: Probe, minLagMs: number): Promise<void> {
    const { connection } = this;
    for (let probes = 0; node.open; probes++) {
      const verdicts = [readKey, ping].map((probe) =>
        this.#isSlowerThanOthers(node, probe, minLagMs),
      );
      if (!(await anyTrue(verdicts))) break;
      node.health.becomeLagging(connection.nowMs());
      this.onLagging(node);
      await connection.pause(backoffMs(PROBE_BACKOFF, probes, NO_JITTER), connection.closingSignal);
      // The node stays lagging, so that the last requests of a closing connection prefer other
      // nodes.
      if (connection.closingSignal.aborted) return;
    }
    node.health.becomeHealthy(connection.nowMs());
  }

  /**
   * Returns whether another node responds to the probe in less than half the time that `node`
   * takes, and at least `minLagMs` sooner.
   */
  async #isSlowerThanOthers(node: NodeState, probe: Probe, minLagMs: number): Promise<boolean> {
    const { connection } = this;
    const sentAtMs = connection.nowMs();
    const missesPings = ({ health }: NodeState) => Number(health.missesPings(sentAtMs));
    // Compare with the most reliable nodes: first those that respond to pings, then the nearest.
    const others = connection.map.nodes
      .filter((other) => other !== node && other.open && !other.health.isLagging)
      .sort((a, b) => missesPings(a) - missesPings(b) || a.roundTrips.minMs - b.roundTrips.minMs)
      .slice(0, OTHER_NODES_PROBED);
    if (others.length === 0) return false;
    const nodeProbe = probe(node);
    void nodeProbe.then((responded) => responded && node.health.onProbeResponse(sentAtMs));
    if (!(await anyTrue([nodeProbe, ...others.map(probe)]))) return false;
    // Some node has responded. Give `node` as long again, or `minLagMs` if that is more.
    const nowMs = connection.nowMs();
    const graceMs = Math.max(nowMs - sentAtMs, minLagMs);
    if (await this.waitUntil(nowMs + graceMs, nodeProbe)) return false;
    const { health } = node;
    if (health.isLagging) return true;
    // The probe of a busy node queues behind other calls, so the probe's time counts from the last
    // response to those calls. A node that goes on responding, or is transferring a large message,
    // is not lagging.
    const { lastResponseMs } = health;
    if (lastResponseMs > sentAtMs) {
      const hasEnded = (await this.waitUntil(lastResponseMs + graceMs, nodeProbe)) !== undefined;
      if (hasEnded) return false;
    }
    return health.lastResponseMs === lastResponseMs && node.link.isTransferring !== true;
  }
}

/** Resolves with true as soon as any of the promises does, and otherwise with false. */
function anyTrue(promises: readonly Promise<boolean>[]): Promise<boolean> {
  return new Promise((resolve) => {
    for (const promise of promises) void promise.then((isTrue) => isTrue && resolve(true));
    void Promise.all(promises).finally(() => resolve(false));
  });
}

export async function ping({ link }: NodeState): Promise<boolean> {
  return (await link.ping(PROBE_BACKOFF.maxMs)).kind === 'pong';
}

/**
 * Sends a probe read, and resolves with whether it succeeded. An error does not count, because a
 * node can reject a read without contacting its peers.
 */
function probeRead(
  node: NodeState,
  key: Uint8Array,
  options: CallOptions,
  nowMs: number,
): Promise<boolean> {
  node.health.onProbeReadSent(nowMs);
  return new Promise((resolve) => {
    node.link.send({
      kind: 'get',
      key,
      record: NO_BYTES,
      options,
      fresh: false,
      timeoutMs: PROBE_BACKOFF.maxMs,
      onResponse({ code }) {
        if (code === undefined) node.health.onProbeReadServed();
        resolve(code === undefined);
      },
    });
  });
}
