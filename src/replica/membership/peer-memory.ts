import { hexOf } from '../../core/bytes.js';
import { compareIncarnations, INCARNATION_BYTES } from '../../core/cluster/incarnation.js';
import type { Incarnations } from '../../io/messages/peer.js';
import type { CommitProgress, Start } from '../../io/messages/peer-rpcs.js';
import { lacksCommit } from '../store/starts.js';

const NO_ONE: Incarnations['known'] = Object.freeze([]);

/**
 * What this node remembers of others: the last known incarnation of each, and its commit counter.
 * If a node comes back with less, it has lost data. Entries only grow. {@link encode} returns
 * what goes to disk.
 */
export class PeerMemory {
  /** Called after a later incarnation of a node has been learnt. */
  onLaterIncarnation: (nodeId: string) => void = () => {};
  readonly #nodes = new Map<string, CommitProgress>();
  readonly #changedAt = new Map<string, number>();
  /** Grows each time a later incarnation of a node is learnt. */
  version = 0;
  #known: Incarnations['known'] | undefined = NO_ONE;
  /** Whether anything has changed since the last {@link encode}. */
  dirty = false;

  /** `self` is left out of {@link known}, but counts for {@link changedAt}. */
  constructor(
    private readonly self: string,
    encoded?: Uint8Array,
  ) {
    if (encoded === undefined) return;
    const lines = JSON.parse(Buffer.from(encoded).toString()) as [string, string, number][];
    for (const [nodeId, hex, commitCounter] of lines) {
      const incarnation = Uint8Array.from(Buffer.from(hex, 'hex'));
      if (incarnation.length === INCARNATION_BYTES)
        this.#nodes.set(nodeId, { incarnation, commitCounter });
    }
    this.#known = undefined;
  }

  /**
   * The {@link version} at which the last change of the node's incarnation was learnt; 0 if there
   * was none since the start.
   */
  changedAt(nodeId: string): number {
    return this.#changedAt.get(nodeId) ?? 0;
  }

  of(nodeId: string): CommitProgress | undefined {
    return this.#nodes.get(nodeId);
  }

  /** The incarnations of others. The same object until one of them changes. */
  get known(): Incarnations['known'] {
    this.#known ??= [...this.#nodes]
      .filter(([nodeId]) => nodeId !== this.self)
      .map(([nodeId, { incarnation }]) => ({ nodeId, incarnation }));
    return this.#known;
  }

  /** Notes that the node has reached this commit in this incarnation. */
  learn(nodeId: string, incarnation: Uint8Array, commitCounter: number): void {
    const before = this.#nodes.get(nodeId);
    const order = before === undefined ? 1 : compareIncarnations(incarnation, before.incarnation);
    if (order < 0 || (order === 0 && commitCounter <= (before?.commitCounter ?? 0))) return;
    this.dirty = true;
    if (order === 0 && before !== undefined) {
      this.#nodes.set(nodeId, { incarnation: before.incarnation, commitCounter });
      return;
    }
    this.#nodes.set(nodeId, { incarnation: Uint8Array.from(incarnation), commitCounter });
    this.#known = undefined;
    // No answer of a node that was unknown until now can have been counted here.
    if (before === undefined) return;
    this.#changedAt.set(nodeId, ++this.version);
    this.onLaterIncarnation(nodeId);
  }

  /** Learns what another node knows of others. */
  learnAll(known: Incarnations['known']): void {
    for (const { nodeId, incarnation } of known) {
      if (nodeId !== this.self) this.learn(nodeId, incarnation, 0);
    }
  }

  /** Everything, to be written to disk. Clears `dirty`. */
  encode(): Uint8Array {
    this.dirty = false;
    const lines = [...this.#nodes]
      .filter(([nodeId]) => nodeId !== this.self)
      .map(([nodeId, node]) => [nodeId, hexOf(node.incarnation), node.commitCounter]);
    return Buffer.from(JSON.stringify(lines), 'utf8');
  }

  /** What was encoded did not reach the disk. */
  lost(): void {
    this.dirty = true;
  }
}

/** Whether a node is remembered with more progress than it has, and so has lost data. */
export function isAhead(remembered: CommitProgress, own: CommitProgress): boolean {
  const order = compareIncarnations(remembered.incarnation, own.incarnation);
  return order > 0 || (order === 0 && remembered.commitCounter > own.commitCounter);
}

/** As {@link isAhead}, but it also finds commits that were lost before one of the node's starts. */
export function hasLost(
  remembered: CommitProgress,
  own: CommitProgress,
  starts: readonly Start[],
): boolean {
  const isSame = compareIncarnations(remembered.incarnation, own.incarnation) === 0;
  return isAhead(remembered, own) || (isSame && lacksCommit(starts, remembered.commitCounter));
}
