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

interface Release extends HashedKey {
  readonly route: Route;
  readonly record: Uint8Array;
}

/**
 * Sends the messages that end a stage: its release or its drop, and the committed records for
 * replicas that have not voted. No message is retried, because a replica that misses a release or a
 * drop recovers its stage itself (stage-recovery.ts).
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
    // If a call waits for the local stage, its request probably waits on the other replicas too.
    // The release is then sent at once, as is the release of an abort.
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
    // The local replica may have stored the stage by now, and would then delay these records.
    if (peer.local) this.flush();
    for (const { key, record } of writes) {
      const keyHash = hashKey(key, this.context.keyGroups);
      // While the record is in transit, this node's reads of the key on that replica wait for it.
      const trailing = peer.trailingAccepts.add(key, keyHash);
      this.send([peer], 'accept', { key, keyHash }, record, (_, response) => {
        peer.trailingAccepts.remove(trailing);
        if (hintHolderId !== undefined && !isStored(response) && !isRefusedByPromise(response))
          this.context.keepHint(peer.nodeId, key, hintHolderId);
      });
    }
  }

  /** `onResponse` is called synchronously for a replica that is unavailable. */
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
