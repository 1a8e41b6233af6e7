import { type CallSignal, Cancellation } from '../../../core/cancellation.js';
import type { Link, Linker, NodeFailure } from '../../../io/messages/link.js';
import type { NodeState } from '../nodes/node-state.js';
import { HEARTBEAT_MS, SILENCE_MS } from '../tuning.js';
import { type ProbeDeps, type LaggingNodes, ping } from './lagging-nodes.js';

/** The result of a long poll that was abandoned because its node lags. */
const ABANDONED: NodeFailure = {
  kind: 'failure',
  code: 'UNAVAILABLE',
  outcome: 'none',
  message: 'it stopped answering',
};

/**
 * Runs long polls, such as watches and lock waits, and keeps a second link for them to each node. A
 * link sends a call immediately only if no other call is in flight, so a long poll on the main link
 * would slow down all ordinary requests.
 */
export class LongPolls {
  /** For each node with long polls in flight, the callbacks that abandon them if the node lags. */
  readonly #abandoners = new Map<NodeState, Set<() => void>>();
  readonly #links = new Map<NodeState, Link>();

  constructor(
    private readonly connection: ProbeDeps,
    private readonly linker: Linker,
    private readonly lagging: LaggingNodes,
  ) {}

  /**
   * Runs a long poll: a call that the node keeps open on purpose, so that a missing response is no
   * sign of failure. The node is pinged instead. If it lags and `mayAbandon` returns true, the call
   * fails with UNAVAILABLE. `key` is a key that the caller may read, for probing the node.
   */
  async run<T>(
    node: NodeState,
    key: Uint8Array,
    signal: CallSignal | undefined,
    mayAbandon: () => boolean,
    call: (signal: CallSignal) => Promise<T>,
  ): Promise<T | NodeFailure> {
    const cancellation = new Cancellation();
    const abort = (): void => cancellation.abort();
    const abandon = (): void => (mayAbandon() ? cancellation.abort() : undefined);
    let abandoners = this.#abandoners.get(node);
    if (abandoners === undefined) {
      abandoners = new Set();
      this.#abandoners.set(node, abandoners);
      void this.#keepPinging(node, key, abandoners);
    }
    abandoners.add(abandon);
    if (signal?.aborted === true) abort();
    signal?.addEventListener('abort', abort);
    try {
      const response = await call(cancellation);
      return cancellation.aborted && signal?.aborted !== true ? ABANDONED : response;
    } finally {
      abandoners.delete(abandon);
      signal?.removeEventListener('abort', abort);
    }
  }

  /** Abandons those long polls of a lagging node whose `mayAbandon` agrees. */
  abandon(node: NodeState): void {
    for (const abandon of this.#abandoners.get(node) ?? []) abandon();
  }

  /**
   * Returns the node's second link, opening it if necessary. Until it is connected, returns the
   * node's main link.
   */
  getLink(node: NodeState): Link {
    let link = this.#links.get(node);
    if (link === undefined) {
      link = this.linker.open(
        node.endpoint,
        /* onState */ () => {},
        () => this.connection.map.identity,
      );
      this.#links.set(node, link);
    }
    return link.welcome?.nodeId === node.name ? link : node.link;
  }

  /** Closes the links to disconnected nodes, which may be gone permanently. */
  prune(): void {
    for (const [node, link] of this.#links) {
      if (node.open) continue;
      this.#links.delete(node);
      void link.close(/* graceMs */ 0);
    }
  }

  async close(): Promise<void> {
    await Promise.all([...this.#links.values()].map((link) => link.close(/* graceMs */ 0)));
  }

  /** Pings the node while it has long polls, and probes it if a ping's response is not prompt. */
  async #keepPinging(node: NodeState, key: Uint8Array, abandoners: Set<() => void>): Promise<void> {
    const { connection } = this;
    for (;;) {
      await connection.pause(HEARTBEAT_MS, connection.closingSignal);
      if (abandoners.size === 0 || connection.closingSignal.aborted) break;
      if (node.health.isLagging) this.abandon(node);
      // Allow the same silence as for a plain request, plus the network's round trip.
      const untilMs = connection.nowMs() + SILENCE_MS.plain + node.roundTrips.minMs;
      if (!(await this.lagging.waitUntil(untilMs, ping(node)))) this.lagging.probe(node, key);
    }
    this.#abandoners.delete(node);
  }
}
