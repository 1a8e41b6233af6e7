import { NO_BYTES } from '../../../core/bytes.js';
import { DEFAULT_TIMEOUT_MS } from '../../../core/limits.js';
import { RELEASE_DELAY_MS } from '../../../core/load/tuning.js';
import { hashKey } from '../../../core/cluster/key-groups.js';
import { encodeRecord } from '../../../core/records/record.js';
import type { Version } from '../../../core/records/version.js';
import type { StagedWrite } from '../../../core/transactions/stages/stage-body.js';
import type { ApplySource, HashedKey } from '../../../io/messages/peer.js';
import type { CancelTimer } from '../../../io/ports/timers.js';
import type { CoordinatorContext } from '../../context.js';
import type { PeerState } from '../../peers/peer-state.js';
import { isRefusedByPromise, isStored } from '../../responses.js';
import type { Route } from '../../peers/routes.js';
import { StageCall, type StageMessage } from './stage-call.js';

/**
 * A queued release. `key` is the key of the transaction's decision, and `record` is the decision.
 */
interface Release extends HashedKey {
  readonly route: Route;
  readonly record: Uint8Array;
}

/**
 * Sends the three messages that end a stage:
 *
 * - `release` carries the decision, which replaces the stage.
 * - `drop` deletes a stage without storing a decision, if the vote has failed or was withdrawn.
 * - `accept` carries one committed record to a replica that has not voted, and so has no stage.
 *
 * No message is retried. A replica that misses a release or a drop finds out the decision itself
 * (stage-recovery.ts), and a missed record gets a hint.
 *
 * The release of a commit is delayed briefly, so that it can share a frame and a disk sync with the
 * next request.
 */
export class StageReleases {
  #pending: Release[] = [];
  #cancelTimer: CancelTimer | undefined;

  constructor(private readonly context: CoordinatorContext) {}

  /**
   * Queues the release of a stage. `record` is the chosen decision. The local stage learns the
   * decision now, so that reads on this node need not wait for the release.
   */
  add(route: Route, { key, keyHash }: HashedKey, record: Uint8Array): void {
    const { staging, timers } = this.context;
    const release = { route, key, keyHash, record };
    const stage = staging.replica.stages.find(release);
    // A request that waits for the local stage probably waits for the stages on the other replicas
    // too. The release is then sent at once, as is the release of an abort.
    const isAwaited = stage?.isAwaited === true;
    stage?.learn(record);
    this.#pending.push(release);
    if (stage?.isCommitted !== true || isAwaited) this.flush();
    else this.#cancelTimer ??= timers.after(RELEASE_DELAY_MS, () => this.flush());
  }

  /** Sends the queued releases. Call this before any request that their stages could block. */
  flush(): void {
    if (this.#pending.length === 0) return;
    const releases = this.#pending;
    this.#pending = [];
    this.#cancelTimer?.();
    this.#cancelTimer = undefined;
    for (const release of releases)
      this.send(release.route.peers, 'release', release, release.record);
  }

  /** Tells the replicas to delete the stage with this version, without storing a decision. */
  drop(
    peers: readonly PeerState[],
    stage: HashedKey,
    version: Version,
    onResponse?: StageMessage['onResponse'],
  ): void {
    // Only the version of this record matters.
    const record = encodeRecord(stage.key, { version, tombstone: true, value: NO_BYTES });
    this.send(peers, 'drop', stage, record, onResponse);
  }

  /**
   * Sends the committed records to a replica that has not voted. For each record that does not
   * arrive, the node `hintHolderId` keeps a hint.
   */
  sendRecords(
    peer: PeerState,
    writes: readonly StagedWrite[],
    hintHolderId: string | undefined,
  ): void {
    // The local replica may have stored the stage since the vote ended. The stage would block these
    // records until its release, so send the release first.
    if (peer.local) this.flush();
    for (const { key, record } of writes) {
      const keyHash = hashKey(key, this.context.keyGroups);
      // While the record is in transit, this node's reads of the key on that replica wait for it.
      const inTransit = peer.trailingAccepts.add(key, keyHash);
      this.send([peer], 'accept', { key, keyHash }, record, (_, response) => {
        peer.trailingAccepts.remove(inTransit);
        // A replica that has promised a higher ballot would refuse a hint's record too. A replica
        // that has promised a higher horizon gets the record without a hint, because that horizon
        // takes effect only once all replicas have the same records below it.
        if (hintHolderId !== undefined && !isStored(response) && !isRefusedByPromise(response))
          this.context.keepHint(peer.nodeId, key, hintHolderId);
      });
    }
  }

  /**
   * Sends one message to each of `peers`. `source` is the kind of message. `onResponse` is called
   * synchronously for a replica that is unavailable.
   */
  send(
    peers: readonly PeerState[],
    source: ApplySource,
    { key, keyHash }: HashedKey,
    record: Uint8Array,
    onResponse: NonNullable<StageMessage['onResponse']> = ignore,
  ): void {
    const nowMs = this.context.clock.monotonicMs();
    const deadlineMs = nowMs + DEFAULT_TIMEOUT_MS;
    const message = { source, key, keyHash, record, deadlineMs, traceparent: NO_BYTES, onResponse };
    for (const peer of peers) {
      const unavailable = peer.unavailableReason(nowMs);
      if (unavailable === undefined) new StageCall(this.context, peer, message).send(nowMs);
      else onResponse(peer, unavailable);
    }
  }
}

function ignore(): void {}
