// Stores the cluster identity. The members agree on it once, with Paxos, and this file is the
// acceptor.

import { toHex } from '../../core/bytes.js';
import {
  mergeVotes,
  voteOn,
  type IdentityBallot,
  type IdentityVotes,
} from '../../core/cluster/votes.js';
import type { RpcResponse } from '../../io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';
import type { RpcServer } from '../rpc-dispatcher.js';
import { catchWriteFailure, refused } from '../failure.js';
import type { GroupCommit } from '../commit/group-commit.js';
import type { StoredIdentity } from '../folder/stored-identity.js';
import { CLUSTER_KEY, sealJson } from '../store/meta.js';

const MAY_HAVE_VOTED = refused(
  'UNAVAILABLE',
  'it does not know yet whether it has already voted on the cluster identity',
);

/**
 * Two clusters may have the same name and node ids, but their nodes must not work together. Each
 * cluster therefore has an identity of 32 hexadecimal characters. It is generated randomly at the
 * cluster's first start, and chosen by a majority of the members
 * (maintenance/bootstrap/identity-agreement.ts).
 */
export class ClusterIdentity {
  /** Called once, when the identity becomes known. */
  onKnown: () => void = () => {};
  #stored: StoredIdentity;
  #dirty = false;

  constructor(
    stored: StoredIdentity,
    private readonly commit: GroupCommit,
    private readonly replica: RpcServer & { readonly incarnation: Uint8Array },
  ) {
    this.#stored = stored;
    replica.registerHandler('vote-identity', (ballot) => this.vote(ballot));
  }

  /** The cluster's identity, or an empty string while it is unknown. */
  get id(): string {
    return this.#stored.identity;
  }

  /** Whether the folder has all votes that the node has ever cast, so that it may vote again. */
  get mayVote(): boolean {
    return this.#stored.votesAreAll && !this.#hasLostData;
  }

  /**
   * `votesOf` is the incarnation in which the votes were cast, and a data loss changes the
   * incarnation.
   */
  get #hasLostData(): boolean {
    return this.#stored.votesOf !== toHex(this.replica.incarnation);
  }

  /** All known incarnations of the folder, including the current one. */
  get incarnations(): readonly Uint8Array[] {
    const earlier = this.#stored.incarnations.map((hex) => Buffer.from(hex, 'hex'));
    return [...earlier, this.replica.incarnation];
  }

  /** Records the agreed identity. It is durable at the latest after the next {@link persist}. */
  learn(identity: string): void {
    if (this.id !== '') return;
    this.#setStored({ ...this.#stored, identity, incarnations: [] });
    this.persist().catch(() => {});
    this.onKnown();
  }

  /**
   * Handles a Paxos request: a prepare if `identity` is empty, and otherwise an accept. An empty
   * `ballot` only queries the votes. In the response, `decided` is the agreed identity, or empty.
   */
  async vote(request: IdentityBallot): Promise<RpcResponse<'vote-identity'> | ReplicaFailure> {
    const { ballot, identity } = request;
    const before = this.#stored.votes;
    if (this.id !== '') return { kind: 'reply', ...before, decided: this.id };
    // After a data loss, the node may not even report its votes.
    if (this.#hasLostData) return MAY_HAVE_VOTED;
    // A node whose votes may be incomplete can report them, but must not vote.
    const isQuery = ballot === '';
    if (!isQuery && !this.mayVote) return MAY_HAVE_VOTED;
    // `voteOn` applies the Paxos acceptor rules, and returns the same object if nothing changes.
    const votes = voteOn(before, ballot, identity === '' ? undefined : { identity });
    if (votes !== before) {
      this.#setStored({ ...this.#stored, votes });
      const failure = await catchWriteFailure(this.persist());
      if (failure !== undefined) return failure;
    }
    return { kind: 'reply', ...votes, decided: '' };
  }

  /**
   * Makes up for votes that this node may have lost, by merging in the votes that other members
   * have reported. The node may then vote again. Each member must have recorded this node's current
   * incarnation before it reported its votes.
   */
  adoptVotes(reported: readonly IdentityVotes[]): void {
    const { promised, accepted, identity } = mergeVotes(this.#stored.votes, reported);
    const votes = { promised, accepted, identity };
    const votesOf = toHex(this.replica.incarnation);
    this.#setStored({ ...this.#stored, votes, votesOf, votesAreAll: true });
  }

  /** Writes the entry if it has changed. Rejects with a KvError. */
  async persist(): Promise<void> {
    if (!this.#dirty) return;
    const stored = this.#stored;
    await this.commit.putMeta(CLUSTER_KEY, sealJson(CLUSTER_KEY, stored));
    if (this.#stored === stored) this.#dirty = false;
  }

  #setStored(stored: StoredIdentity): void {
    this.#stored = stored;
    this.#dirty = true;
  }
}
