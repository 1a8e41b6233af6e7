import {
  compareIncarnations,
  incarnationAfter,
  INCARNATION_CHANCE_BYTES,
} from '../core/cluster/incarnation.js';
import type { ReplicaFailure } from '../io/messages/peer.js';
import type { CommitProgress, ReplicaState, Start } from '../io/messages/peer-rpcs.js';
import type { SystemPorts } from '../io/ports/system-ports.js';
import { SERVING, type StoredServingState } from './store/data-folder.js';
import { refused } from './failure.js';
import type { GroupCommit } from './commit/group-commit.js';
import { INCARNATION_KEY, PEERS_KEY, seal, SERVING_STATE_KEY, sealJson } from './store/meta.js';
import { hasLost, type PeerMemory } from './membership/peer-memory.js';

export interface ServingStateOptions extends Omit<SystemPorts, 'timers'> {
  readonly nodeId: string;
  readonly stored: StoredServingState;
  readonly incarnation: Uint8Array;
  /** The node's starts on this folder. */
  readonly starts: readonly Start[];
  /** The operator vouches that the folder has lost nothing, so the replica serves at once. */
  readonly trusted: boolean;
  readonly memory: PeerMemory;
  readonly commit: GroupCommit;
}

/**
 * Whether the replica may serve, that is, accept writes and answer reads. A replica that has lost
 * writes must not: its answers would count towards quorums that rely on those writes.
 *
 * ```
 *   empty folder ──→ waiting ──→ serving       no node remembers it, and M - 1 others have recorded its incarnation
 *                       │  └───→ refilling     some node remembers it
 *   whole folder ──→ waiting ──→ serving       it has met its peers, or has waited long enough for them
 *                       │           │
 *                       └──→ refilling ──→ serving     N - M + 1 others have copied their records to it
 *   damaged log  ──────────→ refilling
 * ```
 *
 * N is the number of replicas and M the majority of them. `refilling` is the name on disk and on
 * the wire for a replica that is being rebuilt. The replica enters `refilling` at once, and
 * writes it to disk as soon as possible. It enters `serving` only after that is on disk.
 * maintenance/bootstrap/bootstrap.ts drives these steps.
 */
export class ServingState {
  onChange: () => void = () => {};
  #state: ReplicaState;
  #reason: string;
  #incarnation: Uint8Array;
  #refusal: ReplicaFailure | undefined;
  /** The state on disk, or in a batch that is being written. */
  #stored: StoredServingState;

  constructor(private readonly options: ServingStateOptions) {
    const { stored, nodeId, memory, incarnation } = options;
    this.#stored = stored;
    this.#incarnation = incarnation;
    memory.learn(nodeId, incarnation, 0);
    this.#state = stored.state;
    this.#reason = stored.reason;
    if (options.trusted) return;
    if (stored.state === 'serving') this.#state = 'waiting';
    this.#explain(stored.reason || 'it has just started');
  }

  get state(): ReplicaState {
    return this.#state;
  }

  /** For people: why it does not serve, and what would help. Empty while it serves. */
  get reason(): string {
    return this.#reason;
  }

  /** The answer to every call while it does not serve; undefined while it serves. */
  get refusal(): ReplicaFailure | undefined {
    return this.#refusal;
  }

  /** The folder was empty, and it is not known yet whether the node is new or has lost its data. */
  get isNew(): boolean {
    return this.#stored.state === 'waiting';
  }

  /** What happened to the folder, for people. */
  get cause(): string {
    return this.#stored.reason;
  }

  get incarnation(): Uint8Array {
    return this.#incarnation;
  }

  get progress(): CommitProgress {
    const { commitCounter } = this.options.commit;
    return { incarnation: this.#incarnation, commitCounter };
  }

  get starts(): readonly Start[] {
    return this.options.starts;
  }

  /** Replaces the reason why it does not serve by a more precise one. */
  explain(reason: string): void {
    if (this.#state !== 'serving') this.#explain(reason);
  }

  /**
   * The node `from` remembers this progress of the own node; undefined: none. If the own folder
   * is behind it, the node has lost data.
   */
  heard(from: string, remembered: CommitProgress | undefined): void {
    if (remembered === undefined) return;
    const own = this.progress;
    const order = compareIncarnations(remembered.incarnation, own.incarnation);
    if (this.#state === 'refilling') {
      if (order > 0) this.#forget(this.cause, remembered.incarnation);
    } else if (hasLost(remembered, own, this.starts)) {
      const lost =
        order > 0
          ? 'with later data than its folder has'
          : `at commit ${remembered.commitCounter}, which its folder does not have`;
      this.#forget(`${from} remembers it ${lost}`, remembered.incarnation);
    } else if (this.isNew && order !== 0) {
      this.#forget(`its data folder was empty, and ${from} remembers it`, own.incarnation);
    }
  }

  /** Resolves when state and incarnation are on disk. Rejects with a KvError if that fails. */
  async persist(): Promise<void> {
    const stored = this.#stored;
    const incarnation = this.#incarnation;
    await this.options.commit.change((batch) => {
      batch
        .put(SERVING_STATE_KEY, sealJson(SERVING_STATE_KEY, stored))
        .put(INCARNATION_KEY, seal(INCARNATION_KEY, incarnation));
    });
  }

  /**
   * The replica serves from now on, unless it turns out, before that is on disk, to have lost
   * data. What it has learnt of other nodes is written in the same batch, because from now on
   * they rely on it. Rejects with a KvError when the disk fails.
   */
  async serve(): Promise<void> {
    const { commit, memory } = this.options;
    const incarnation = this.#incarnation;
    if (this.#stored.state !== 'serving') {
      const peers = seal(PEERS_KEY, memory.encode());
      try {
        await commit.change((batch) => {
          batch.put(SERVING_STATE_KEY, sealJson(SERVING_STATE_KEY, SERVING)).put(PEERS_KEY, peers);
        });
      } catch (error) {
        memory.lost();
        throw error;
      }
    }
    if (this.#incarnation !== incarnation) return;
    this.#stored = SERVING;
    this.#state = 'serving';
    this.#reason = '';
    this.#refusal = undefined;
    this.options.log.info({ event: 'replica.serving' }, 'the replica serves');
    this.onChange();
  }

  /** Stops serving until {@link serve} is called again. The folder stays as it is. */
  suspend(reason: string): void {
    if (this.#state !== 'serving') return this.#explain(reason);
    this.#state = 'waiting';
    this.#explain(reason);
    this.onChange();
  }

  #forget(cause: string, above: Uint8Array): void {
    const { clock, random, log, memory, nodeId } = this.options;
    const own = this.#incarnation;
    const earlier = compareIncarnations(above, own) > 0 ? above : own;
    const chance = random.bytes(INCARNATION_CHANCE_BYTES);
    this.#incarnation = incarnationAfter(earlier, clock.wallMs(), chance);
    memory.learn(nodeId, this.#incarnation, 0);
    this.#state = 'refilling';
    this.#stored = { state: 'refilling', reason: cause };
    this.#explain(cause);
    log.warn(
      { event: 'replica.forgot' },
      `the replica has lost data: ${cause}; it answers no requests until it has been rebuilt from the others`,
    );
    // If this fails, the rebuild calls `persist` again before it goes on.
    this.persist().catch(() => {});
    this.onChange();
  }

  #explain(reason: string): void {
    this.#reason = reason;
    const does = this.#state === 'refilling' ? 'is being rebuilt' : 'does not serve yet';
    this.#refusal = refused('UNAVAILABLE', `the replica ${does}: ${reason}`);
  }
}
