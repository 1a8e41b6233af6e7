import type { Link, Linker } from '../../io/messages/link.js';
import type { NodeState } from './nodes/node-state.js';

/**
 * Keeps a second link (the SDK's channel to a node) to each node that serves a watch or a lock
 * wait. A link sends a call immediately only if no other call is in flight, so a long poll on the
 * main link would slow down all ordinary requests.
 */
export class WatchLinks {
  readonly #links = new Map<NodeState, Link>();

  constructor(
    private readonly linker: Linker,
    private readonly identity: () => string,
  ) {}

  /**
   * Returns the node's watch link, opening it if necessary. Until it is connected, returns the
   * node's main link.
   */
  getLink(node: NodeState): Link {
    let link = this.#links.get(node);
    if (link === undefined) {
      link = this.linker.open(node.endpoint, () => {}, this.identity);
      this.#links.set(node, link);
    }
    return link.welcome?.nodeId === node.name ? link : node.link;
  }

  /** Closes the links to disconnected nodes, which may be gone permanently. */
  prune(): void {
    for (const [node, link] of this.#links) {
      if (node.open) continue;
      this.#links.delete(node);
      void link.close(0);
    }
  }

  async close(): Promise<void> {
    await Promise.all([...this.#links.values()].map((link) => link.close(0)));
  }
}
