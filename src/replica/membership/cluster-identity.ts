import { hexOf } from '../../core/bytes.js';
import {
  joinVotes,
  NO_VOTES,
  voteOn,
  type IdentityBallot,
  type IdentityVotes,
} from '../../core/cluster/votes.js';
import type { RpcReply } from '../../io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';
import type { RpcServer } from './rpc-dispatcher.js';
import { failureOf, refused } from '../failure.js';
import type { GroupCommit } from '../commit/group-commit.js';
import { CLUSTER_KEY, sealJson } from '../store/meta.js';

/** Bounds the stored incarnations. A folder gets fewer than this while an upgrade lasts. */
const MOST_INCARNATIONS = 32;
const MAY_HAVE_VOTED = refused(
  'UNAVAILABLE',
  'it does not know yet whether it has voted on the identity of the cluster before',
);

/** What the data folder says of the cluster. Incarnations are in hexadecimal. */
export interface StoredIdentity {
  /** The identity of the cluster; empty while it is not known. */
  readonly identity: string;
  readonly votes: IdentityVotes;
  /** The incarnation in which the node has cast these votes. Another one may have lost votes. */
  readonly votesOf: string;
  /** False if the node may have cast other votes from a folder that it has lost. */
  readonly votesAreAll: boolean;
  /**
   * All incarnations of the folder, as long as the identity is not known. Nodes of one cluster
   * recognize each other by them.
   */
  readonly incarnations: readonly string[];
}

/**
 * What the start of the node has found out about its folder. `trusted`: the operator vouches that
 * nothing has been lost.
 */
export type FolderPast = 'new' | 'whole' | 'forgot' | 'trusted';

/** The entry for a new start. `before` and `found` are the entry and the incarnation on disk. */
export function identityAtStart(
  before: StoredIdentity | undefined,
  past: FolderPast,
  current: Uint8Array,
  found = current,
): StoredIdentity {
  const incarnation = hexOf(current);
  const { identity = '', votes = NO_VOTES, incarnations = [] } = before ?? {};
  const all = identity === '' ? [...new Set([...incarnations, hexOf(found), incarnation])] : [];
  const rest = { identity, votes, incarnations: all.slice(-MOST_INCARNATIONS) };
  if (past === 'trusted') return { ...rest, votesOf: incarnation, votesAreAll: true };
  if (past === 'forgot') return { ...rest, votesOf: '', votesAreAll: false };
  // There is no entry: an earlier release, which never votes, has used this folder, and may have
  // lost data.
  const { votesOf = incarnation, votesAreAll = past === 'whole' } = before ?? {};
  return { ...rest, votesOf, votesAreAll };
}

/**
 * Which cluster the folder belongs to.
 *
 * Two clusters may have the same names and node ids, and their nodes must not work together. So
 * each cluster has an identity of 32 hexadecimal characters, drawn at random at its first start,
 * and chosen by a majority of its members (maintenance/bootstrap/identity-agreement.ts).
 */
export class ClusterIdentity {
  /** Called once, when it has become known. */
  onKnown: () => void = () => {};
  #stored: StoredIdentity;
  #dirty = false;

  constructor(
    stored: StoredIdentity,
    private readonly commit: GroupCommit,
    private readonly replica: RpcServer & { readonly incarnation: Uint8Array },
  ) {
    this.#stored = stored;
    replica.answer('vote-identity', (ballot) => this.vote(ballot));
  }

  /** Empty while it is not known. */
  get known(): string {
    return this.#stored.identity;
  }

  /** Whether the folder has all votes that the node has ever cast, so that it may vote again. */
  get mayVote(): boolean {
    return this.#stored.votesAreAll && !this.#hasLostData;
  }

  get #hasLostData(): boolean {
    return this.#stored.votesOf !== hexOf(this.replica.incarnation);
  }

  /** All known incarnations of the folder, the present one included. */
  get incarnations(): readonly Uint8Array[] {
    const earlier = this.#stored.incarnations.map((hex) => Buffer.from(hex, 'hex'));
    return [...earlier, this.replica.incarnation];
  }

  /** Notes the agreed identity. It is on disk at the latest after the next {@link persist}. */
  learn(identity: string): void {
    if (this.known !== '') return;
    this.#change({ ...this.#stored, identity, incarnations: [] });
    this.persist().catch(() => {});
    this.onKnown();
  }

  async vote(asked: IdentityBallot): Promise<RpcReply<'vote-identity'> | ReplicaFailure> {
    const { ballot, identity } = asked;
    const before = this.#stored.votes;
    if (this.known !== '') return { kind: 'reply', ...before, decided: this.known };
    if (this.#hasLostData || (ballot !== '' && !this.mayVote)) return MAY_HAVE_VOTED;
    const votes = voteOn(before, ballot, identity === '' ? undefined : { identity });
    if (votes !== before) {
      this.#change({ ...this.#stored, votes });
      const failure = await failureOf(this.persist());
      if (failure !== undefined) return failure;
    }
    return { kind: 'reply', ...votes, decided: '' };
  }

  /**
   * Other members have recorded the present incarnation, and then sent the votes that they know
   * of. From now on this node votes, too.
   */
  takeOver(told: readonly IdentityVotes[]): void {
    const { promised, accepted, identity } = joinVotes(this.#stored.votes, told);
    const votes = { promised, accepted, identity };
    const votesOf = hexOf(this.replica.incarnation);
    this.#change({ ...this.#stored, votes, votesOf, votesAreAll: true });
  }

  /** Writes the entry if it has changed. Rejects with a KvError. */
  async persist(): Promise<void> {
    if (!this.#dirty) return;
    const stored = this.#stored;
    await this.commit.putMeta(CLUSTER_KEY, sealJson(CLUSTER_KEY, stored));
    if (this.#stored === stored) this.#dirty = false;
  }

  #change(stored: StoredIdentity): void {
    this.#stored = stored;
    this.#dirty = true;
  }
}
