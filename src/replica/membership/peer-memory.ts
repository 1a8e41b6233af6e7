import { toHex } from '../../core/bytes.js';
import { compareIncarnations, INCARNATION_BYTES } from '../../core/cluster/incarnation.js';
import type { Incarnations } from '../../io/messages/peer.js';
import type { CommitProgress, NodeStartRecord } from '../../io/messages/peer-rpcs.js';
import { lacksCommit } from '../folder/starts.js';

const NO_NODES: Incarnations['known'] = Object.freeze([]);
/** The commit counter to record when only a node's incarnation is known. It precedes all others. */
export const NO_COMMIT_SEEN = 0;

/**
 * Remembers how far each other node has progressed. A node's *progress* has two parts:
 *
 * - its incarnation
 * - its commit counter, the number of its last disk write in that incarnation
 *
 * If a node comes back with less progress than is remembered here, it has lost data. The handshake
 * between nodes checks for that. Entries only move forward.
 */
export class PeerMemory {
  /** Called when a later incarnation of a node has been learned. */
  onLaterIncarnation: (nodeId: string) => void = () => {};
  readonly #nodes = new Map<string, CommitProgress>();
  /** By node id: the value of `version` just after that node's incarnation last changed. */
  readonly #changedAt = new Map<string, number>();
  /**
   * Counts the incarnation changes of all nodes. A caller notes it before sending requests. If
   * `changedAt(node)` is higher afterward, that node has lost data in the meantime.
   */
  version = 0;
  /** The cached result of {@link known}, or undefined if it must be recomputed. */
  #known: Incarnations['known'] | undefined = NO_NODES;
  /** Whether anything has changed since the last {@link encodeAndMarkClean}. */
  dirty = false;

  /** `selfId` is this node's id. `encoded` is what an earlier process saved, if anything. */
  constructor(
    private readonly selfId: string,
    encoded?: Uint8Array,
  ) {
    if (encoded === undefined) return;
    const entries = JSON.parse(Buffer.from(encoded).toString()) as [string, string, number][];
    for (const [nodeId, hex, commitCounter] of entries) {
      const incarnation = Uint8Array.from(Buffer.from(hex, 'hex'));
      if (incarnation.length === INCARNATION_BYTES)
        this.#nodes.set(nodeId, { incarnation, commitCounter });
    }
    this.#known = undefined;
  }

  /**
   * Returns the {@link version} at which the node's incarnation last changed, or 0 if it has not
   * changed since this process started. This works for this node's own id too.
   */
  changedAt(nodeId: string): number {
    return this.#changedAt.get(nodeId) ?? 0;
  }

  of(nodeId: string): CommitProgress | undefined {
    return this.#nodes.get(nodeId);
  }

  /** The incarnations of the other nodes. This is the same array until one of them changes. */
  get known(): Incarnations['known'] {
    this.#known ??= [...this.#nodes]
      .filter(([nodeId]) => nodeId !== this.selfId)
      .map(([nodeId, { incarnation }]) => ({ nodeId, incarnation }));
    return this.#known;
  }

  /**
   * Records that the node has reached this commit in this incarnation, unless more is known
   * already.
   */
  learn(nodeId: string, incarnation: Uint8Array, commitCounter: number): void {
    const before = this.#nodes.get(nodeId);
    if (before !== undefined) {
      const order = compareIncarnations(incarnation, before.incarnation);
      if (order < 0) return;
      if (order === 0) {
        // In the same incarnation, only the counter can advance.
        if (commitCounter <= before.commitCounter) return;
        this.dirty = true;
        this.#nodes.set(nodeId, { incarnation: before.incarnation, commitCounter });
        return;
      }
    }
    // The node was unknown, or has a later incarnation.
    this.dirty = true;
    this.#nodes.set(nodeId, { incarnation: Uint8Array.from(incarnation), commitCounter });
    this.#known = undefined;
    // A node's first known incarnation is not a change, because this node cannot have counted any
    // response from an earlier incarnation.
    if (before === undefined) return;
    this.version += 1;
    this.#changedAt.set(nodeId, this.version);
    this.onLaterIncarnation(nodeId);
  }

  /** Records the incarnations that another node has reported. */
  learnAll(known: Incarnations['known']): void {
    for (const { nodeId, incarnation } of known) {
      if (nodeId !== this.selfId) this.learn(nodeId, incarnation, NO_COMMIT_SEEN);
    }
  }

  /** Serializes all entries for the disk, and clears `dirty`. */
  encodeAndMarkClean(): Uint8Array {
    this.dirty = false;
    const entries = [...this.#nodes]
      .filter(([nodeId]) => nodeId !== this.selfId)
      .map(([nodeId, node]) => [nodeId, toHex(node.incarnation), node.commitCounter]);
    return Buffer.from(JSON.stringify(entries), 'utf8');
  }

  /** Call this if the result of {@link encodeAndMarkClean} did not reach the disk. */
  markDirty(): void {
    this.dirty = true;
  }
}

/** Returns whether a node is remembered with more progress than it has, and so has lost data. */
export function isAhead(remembered: CommitProgress, actual: CommitProgress): boolean {
  const order = compareIncarnations(remembered.incarnation, actual.incarnation);
  return order > 0 || (order === 0 && remembered.commitCounter > actual.commitCounter);
}

/**
 * Like {@link isAhead}, but also detects a lost commit that is below the node's current counter.
 * The counter jumps ahead at each start of the node, and `starts` lists these jumps.
 *
 * For example, n1 remembers commit 900 of n2. But n2 restarted with only 700 commits on disk, and
 * jumped to 5000. Its counter is now above 900, and yet commit 900 is lost.
 */
export function hasLostCommits(
  remembered: CommitProgress,
  actual: CommitProgress,
  starts: readonly NodeStartRecord[],
): boolean {
  const isSame = compareIncarnations(remembered.incarnation, actual.incarnation) === 0;
  return isAhead(remembered, actual) || (isSame && lacksCommit(starts, remembered.commitCounter));
}
