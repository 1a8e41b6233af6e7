import {
  compareIncarnations,
  nextIncarnation,
  INCARNATION_NONCE_BYTES,
} from '../../core/cluster/incarnation.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';
import type { CommitProgress, ReplicaState, NodeStartRecord } from '../../io/messages/peer-rpcs.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { SERVING, type StoredServingState } from '../folder/data-folder.js';
import { refused } from '../failure.js';
import type { GroupCommit } from '../commit/group-commit.js';
import { INCARNATION_KEY, PEERS_KEY, seal, SERVING_STATE_KEY, sealJson } from '../store/meta.js';
import { hasLostCommits, NO_COMMIT_SEEN, type PeerMemory } from './peer-memory.js';

export interface ServingStateOptions extends Omit<SystemPorts, 'timers'> {
  readonly nodeId: string;
  readonly stored: StoredServingState;
  /** The id of this node's data. The node takes a new, later id whenever it loses data. */
  readonly incarnation: Uint8Array;
  /** The node's recent starts on this folder, which reveal commits that were lost between runs. */
  readonly starts: readonly NodeStartRecord[];
  /** The operator has confirmed that the folder has lost nothing, so the replica serves at once. */
  readonly trusted: boolean;
  /** The last known incarnation and commit of every node. */
  readonly memory: PeerMemory;
  /** Writes batches to disk. Each batch is a *commit*, and is numbered by the commit counter. */
  readonly commit: GroupCommit;
}

/**
 * The state machine that decides whether the replica may serve, that is, accept writes and respond
 * to reads. A replica that has lost writes must not, because its responses would count towards
 * quorums that rely on those writes. It takes a new incarnation id, and is rebuilt first.
 *
 * ```
 *   empty folder ──→ waiting ──→ serving       no node remembers it, and M - 1 others have
 *                       │  │                   recorded its incarnation
 *                       │  └───→ refilling     some node remembers it
 *  intact folder ──→ waiting ──→ serving       it has met its peers, or waited long enough
 *                       │           │
 *                       └──→ refilling ──→ serving     N - M + 1 others have copied
 *   damaged log  ──────────→ refilling                 their records to it
 * ```
 *
 * N is the number of replicas, and M is a majority of them. `refilling` is the name, on disk and on
 * the wire, for a replica that is being rebuilt. The replica enters `refilling` at once, and
 * persists that as soon as possible. It enters `serving` only after that state is on disk.
 * maintenance/bootstrap/bootstrap.ts drives these transitions.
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
    memory.learn(nodeId, incarnation, NO_COMMIT_SEEN);
    this.#state = stored.state;
    this.#reason = stored.reason;
    if (options.trusted) return;
    // A replica that was serving before the restart must first ask its peers whether it lost data.
    if (stored.state === 'serving') this.#state = 'waiting';
    this.#setReason(stored.reason || 'it has just started');
  }

  get state(): ReplicaState {
    return this.#state;
  }

  /** Tells operators why the replica is not serving, and what would help. Empty while it serves. */
  get reason(): string {
    return this.#reason;
  }

  /** The response to every call while the replica is not serving, and undefined while it serves. */
  get refusal(): ReplicaFailure | undefined {
    return this.#refusal;
  }

  /**
   * Whether the folder was empty, and it is still unknown whether the node is new or has lost its
   * data. Only such a folder has `waiting` on disk. An intact folder waits in memory only.
   */
  get isNew(): boolean {
    return this.#stored.state === 'waiting';
  }

  /**
   * What happened to the folder, such as how it lost data. Unlike `reason`, this is stored on disk,
   * and does not change while a rebuild progresses.
   */
  get cause(): string {
    return this.#stored.reason;
  }

  get incarnation(): Uint8Array {
    return this.#incarnation;
  }

  /** This node's incarnation and the number of its last commit, which other nodes remember. */
  get progress(): CommitProgress {
    const { commitCounter } = this.options.commit;
    return { incarnation: this.#incarnation, commitCounter };
  }

  get starts(): readonly NodeStartRecord[] {
    return this.options.starts;
  }

  /** Replaces the reason why the replica is not serving with a more precise one. */
  explain(reason: string): void {
    if (this.#state !== 'serving') this.#setReason(reason);
  }

  /**
   * Enters `refilling` if the node `from` remembers data of this node that the folder lacks. For
   * example, n2 remembers n1 at commit 900, but n1 was restarted on an old copy of its folder,
   * which ends at commit 700.
   */
  detectDataLoss(from: string, remembered: CommitProgress | undefined): void {
    if (remembered === undefined) return;
    const ownProgress = this.progress;
    const order = compareIncarnations(remembered.incarnation, ownProgress.incarnation);
    const remembersLaterIncarnation = order > 0;
    const remembersOtherIncarnation = order !== 0;
    if (this.#state === 'refilling') {
      // The loss is already known. But the new incarnation must be later than all remembered ones,
      // so this may need to take yet another.
      if (remembersLaterIncarnation) this.#onDataLoss(this.cause, remembered.incarnation);
    } else if (hasLostCommits(remembered, ownProgress, this.starts)) {
      const lost = remembersLaterIncarnation
        ? 'with newer data than its folder has'
        : `at commit ${remembered.commitCounter}, which its folder does not have`;
      this.#onDataLoss(`${from} remembers it ${lost}`, remembered.incarnation);
    } else if (this.isNew && remembersOtherIncarnation) {
      // The peer knew this node under another incarnation, so the empty folder replaced one with
      // data.
      this.#onDataLoss(
        `its data folder was empty, but ${from} knows that it has run before`,
        ownProgress.incarnation,
      );
    }
  }

  /** Resolves when state and incarnation are on disk. Rejects with a KvError if that fails. */
  async persist(): Promise<void> {
    const stored = this.#stored;
    const incarnation = this.#incarnation;
    await this.options.commit.addToNextBatch((batch) => {
      batch
        .put(SERVING_STATE_KEY, sealJson(SERVING_STATE_KEY, stored))
        .put(INCARNATION_KEY, seal(INCARNATION_KEY, incarnation));
    });
  }

  /**
   * Enters `serving`, unless a data loss is detected before that state is on disk. The same batch
   * stores `memory`, because the other nodes now rely on this node to remember their progress.
   * Rejects with a KvError if the disk fails.
   */
  async serve(): Promise<void> {
    const { commit, memory } = this.options;
    const incarnation = this.#incarnation;
    if (this.#stored.state !== 'serving') {
      const peers = seal(PEERS_KEY, memory.encodeAndMarkClean());
      try {
        await commit.addToNextBatch((batch) => {
          batch.put(SERVING_STATE_KEY, sealJson(SERVING_STATE_KEY, SERVING)).put(PEERS_KEY, peers);
        });
      } catch (error) {
        // The batch failed, so `memory` still has to be written.
        memory.markDirty();
        throw error;
      }
    }
    // A new incarnation means that a data loss was detected during the write.
    if (this.#incarnation !== incarnation) return;
    this.#stored = SERVING;
    this.#state = 'serving';
    this.#reason = '';
    this.#refusal = undefined;
    this.options.log.info({ event: 'replica.serving' }, 'the replica is serving');
    this.onChange();
  }

  /** Stops serving until {@link serve} is called again. The state on disk is unchanged. */
  suspend(reason: string): void {
    if (this.#state !== 'serving') return this.#setReason(reason);
    this.#state = 'waiting';
    this.#setReason(reason);
    this.onChange();
  }

  /**
   * Enters `refilling` with a new incarnation that is later than both `laterThan` and the current
   * one.
   */
  #onDataLoss(cause: string, laterThan: Uint8Array): void {
    const { clock, random, log, memory, nodeId } = this.options;
    const currentIncarnation = this.#incarnation;
    const latestKnown =
      compareIncarnations(laterThan, currentIncarnation) > 0 ? laterThan : currentIncarnation;
    const nonce = random.bytes(INCARNATION_NONCE_BYTES);
    this.#incarnation = nextIncarnation(latestKnown, clock.wallMs(), nonce);
    memory.learn(nodeId, this.#incarnation, NO_COMMIT_SEEN);
    this.#state = 'refilling';
    this.#stored = { state: 'refilling', reason: cause };
    this.#setReason(cause);
    log.warn(
      { event: 'replica.forgot' },
      `the replica has lost data: ${cause}; it answers no requests until it has been rebuilt from the others`,
    );
    // If this fails, the rebuild calls `persist` again before it proceeds.
    this.persist().catch(() => {});
    this.onChange();
  }

  #setReason(reason: string): void {
    this.#reason = reason;
    const activity = this.#state === 'refilling' ? 'is being rebuilt' : 'is not serving yet';
    this.#refusal = refused('UNAVAILABLE', `the replica ${activity}: ${reason}`);
  }
}
