import { NO_BYTES } from '../../core/bytes.js';
import { Cancellation, type CallSignal } from '../../core/cancellation.js';
import { ERROR_CODES } from '../../core/errors.js';
import { backoffMs } from '../../core/load/backoff.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { PLAIN, type NodeFailure } from '../../io/messages/link.js';
import type { Timers } from '../../io/ports/timers.js';
import type { ClusterMap } from './cluster-map.js';
import type { NodeState } from './node-state.js';

/** The pause before a probe. It grows while the node fails probes, or lags again soon after one. */
const PROBE_PAUSE = { baseMs: 100, maxMs: 2_000 };
/** A node that has not lagged for this long starts with the shortest pause again. */
const FORGIVEN_MS = 5_000;
const PROBE_TIMEOUT_MS = 2_000;
const PROBE_OPTIONS = { ...PLAIN, level: 'QUORUM' } as const;
/** A node passes a probe if it takes at most twice as long as a healthy one, plus this. */
const PROBE_MARGIN_MS = 20;

/** A node that holds calls open is pinged this often. */
const HEARTBEAT_MS = 100;
/** Its pong is overdue after this time and three of its usual round trips. */
const PONG_MS = 50;

const LEFT: NodeFailure = {
  kind: 'failure',
  code: 'UNAVAILABLE',
  outcome: 'none',
  message: 'it stopped answering',
};

/** The parts of a `Connection` that are needed here. */
interface Surroundings {
  readonly map: ClusterMap;
  readonly deadlines: Timers;
  readonly leaving: AbortSignal;
  nowMs(): number;
  pause(delayMs: number, signal: AbortSignal): Promise<void>;
}

/**
 * Whether a race shows that the node which was asked first lags. If the second answer took nearly as
 * long, all nodes were held up, and chance has picked the winner.
 */
export function hasOutrun(firstSentAtMs: number, secondSentAtMs: number, nowMs: number): boolean {
  return nowMs - secondSentAtMs <= 0.75 * (nowMs - firstSentAtMs);
}

/**
 * Takes nodes out of use that another node has outrun, and finds out when they are well again.
 *
 * Every verdict compares two nodes. A time limit alone would condemn all of them when the cluster,
 * the network or this process is slow.
 */
export class LaggingNodes {
  /** For each node that holds calls open: what each of them does when the node lags. */
  readonly #held = new Map<NodeState, Set<() => void>>();

  constructor(private readonly connection: Surroundings) {}

  /** Routes requests around `node` until it passes a probe. `key` is one that the caller may use. */
  add(node: NodeState, key: Uint8Array): void {
    if (node.lagging) return;
    node.lagging = true;
    for (const leave of this.#held.get(node) ?? []) leave();
    void this.#probeUntilWell(node, keyAfter(key));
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
      else if (await this.#isOutpinged(node)) this.add(node, key);
    }
    this.#held.delete(node);
  }

  async #isOutpinged(node: NodeState): Promise<boolean> {
    const { connection } = this;
    const sentAtMs = connection.nowMs();
    const pong = node.link.ping(PROBE_TIMEOUT_MS);
    if (await this.until(sentAtMs + PONG_MS + 3 * node.distanceMs, pong)) return false;
    const other = this.#healthyBesides(node);
    const otherSentAtMs = connection.nowMs();
    const first = await Promise.race([
      pong.then(() => undefined),
      other?.link.ping(PROBE_TIMEOUT_MS),
    ]);
    return (
      first?.kind === 'pong' &&
      hasOutrun(sentAtMs, otherSentAtMs, connection.nowMs()) &&
      // A busy node may answer requests while the ping waits behind others.
      node.paces.every(({ heardAtMs }) => heardAtMs <= sentAtMs)
    );
  }

  /**
   * A probe is a read at QUORUM of a key that is most likely absent. Unlike a ping, it needs the
   * node's peers. Unlike a trial with a user's request, it keeps nobody waiting.
   */
  async #probeUntilWell(node: NodeState, key: Uint8Array): Promise<void> {
    const { connection } = this;
    if (connection.nowMs() - node.probedAtMs > FORGIVEN_MS) node.probes = 0;
    for (;;) {
      await connection.pause(backoffMs(PROBE_PAUSE, node.probes++, 1), connection.leaving);
      if (!node.open || connection.leaving.aborted) break;
      const other = this.#healthyBesides(node);
      if (other === undefined) break;
      const [ownMs, otherMs] = await Promise.all([this.#probe(node, key), this.#probe(other, key)]);
      node.probedAtMs = connection.nowMs();
      if (ownMs <= 2 * otherMs + PROBE_MARGIN_MS) break;
    }
    node.lagging = false;
  }

  /** How long the node took; Infinity if it failed. A refusal of the key itself is an answer. */
  #probe({ link }: NodeState, key: Uint8Array): Promise<number> {
    const sentAtMs = this.connection.nowMs();
    return new Promise((resolve) => {
      link.send({
        kind: 'get',
        key,
        record: NO_BYTES,
        options: PROBE_OPTIONS,
        fresh: false,
        timeoutMs: PROBE_TIMEOUT_MS,
        onAnswer: ({ code }) => {
          const hasFailed = code !== undefined && ERROR_CODES[code].retryable;
          resolve(hasFailed ? Infinity : this.connection.nowMs() - sentAtMs);
        },
      });
    });
  }

  #healthyBesides(node: NodeState): NodeState | undefined {
    const nowMs = this.connection.nowMs();
    return this.connection.map.nodes
      .filter((other) => other !== node && other.open && !other.isAvoided(nowMs))
      .sort((a, b) => a.distanceMs - b.distanceMs)[0];
  }
}
