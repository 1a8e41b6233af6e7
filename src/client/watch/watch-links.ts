import type { Link, Linker } from '../../io/messages/link.js';
import type { NodeState } from '../routing/node-state.js';

/**
 * A second link to each node that feeds a watch. A link sends a call at once only if no other is
 * in flight, so a waiting call would slow down all requests on the first one.
 */
export class WatchLinks {
  readonly #links = new Map<NodeState, Link>();

  constructor(
    private readonly linker: Linker,
    private readonly identity: () => string,
  ) {}

  /** The first link serves until the second one is open. */
  to(node: NodeState): Link {
    let link = this.#links.get(node);
    if (link === undefined) {
      link = this.linker.open(node.endpoint, () => {}, this.identity);
      this.#links.set(node, link);
    }
    return link.welcome?.nodeId === node.name ? link : node.link;
  }

  /** Closes the links to nodes that are not connected, which may be gone for good. */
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
