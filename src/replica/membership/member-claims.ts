// Guards against two processes that use the same node id. In the handshake, a process *claims* to
// be a member. `MemberClaims.check` runs before this node trusts that process:
//
// 1. It refuses a process of another cluster.
// 2. It pings the member's known address. A process that responds there is the *incumbent*.
// 3. If there is an incumbent, the claimant must be that process, or prove to be the real member.
// 4. If there is none, the member may have moved. The claimant is accepted after a wait, unless its
//    data folder is an outdated *copy*, which lacks commits (disk writes) that the member has made.
//
// A node that started with an empty folder remembers nothing by which to tell two processes apart,
// so it accepts only the incumbent.
//
// An *incarnation* is an id that a node changes whenever it loses data. In a claim, `start` is a
// random id of the claiming process, and `starts` has the commit counters at which a folder was
// restarted.

import { toHex } from '../../core/bytes.js';
import { compareIncarnations } from '../../core/cluster/incarnation.js';
import type { Clock } from '../../io/ports/clock.js';
import type { Peer, PingResponse, ReplicaFailure } from '../../io/messages/peer.js';
import type { Introduction } from '../../io/messages/peer-rpcs.js';
import { refused } from '../failure.js';
import { hasLostCommits, type PeerMemory } from './peer-memory.js';
import type { PeerClassifier } from './peer-classifier.js';

/** How long a claim waits for a ping response from the member's known address. */
const PING_TIMEOUT_MS = 1_000;
/** After a member restarts, the connection to it is reestablished within this time. */
const RECONNECT_MS = 2_500;
/**
 * A process that was rejected for its outdated folder retries within this time, as long as it runs.
 */
const COPY_RETRY_MS = 5_000;

/** A process that runs at another address on an outdated copy of a member's data folder. */
export interface RefusedCopy {
  readonly nodeId: string;
  readonly address: string;
}

export interface ClaimPorts {
  readonly selfId: string;
  /** Returns the connection to that member's known address, usable without a handshake. */
  readonly rawPeerOf: (nodeId: string) => Peer | undefined;
  readonly addressOf: (nodeId: string) => string;
  /**
   * Returns whether this node started with an empty folder and has not served yet. It then knows
   * other members only by their addresses.
   */
  readonly isSelfNew: () => boolean;
  /** Tells whether a node belongs to this cluster. */
  readonly classifier: PeerClassifier;
  /** The last known incarnation and commit of every other node. */
  readonly memory: PeerMemory;
  readonly clock: Clock;
  /** Called when a copy is rejected, unless a copy of that member was rejected recently. */
  readonly onCopy: (copy: RefusedCopy) => void;
}

/**
 * A member may legitimately move to another address, or lose its disk. But a second process may
 * also have its name by mistake, through a copied unit file or data folder. If other nodes accepted
 * that process, they would conclude that the real member has lost its data. The ping prevents this
 * while the real member is up.
 *
 * The ping does not help while the member is briefly down. A process on an outdated folder is
 * therefore accepted only at the member's known address.
 */
export class MemberClaims {
  readonly #startedMs: number;
  /**
   * For each member, the process that claims to be it without having its folder, and since when.
   */
  readonly #newcomers = new Map<string, { readonly start: string; readonly sinceMs: number }>();
  /** For each member, the last copy that was rejected, and when. */
  readonly #copies = new Map<string, { readonly address: string; readonly atMs: number }>();

  constructor(private readonly ports: ClaimPorts) {
    this.#startedMs = ports.clock.monotonicMs();
  }

  /** The rejected copies that are still running. */
  get copies(): RefusedCopy[] {
    const sinceMs = this.ports.clock.monotonicMs() - COPY_RETRY_MS;
    return [...this.#copies]
      .filter(([, { atMs }]) => atMs > sinceMs)
      .map(([nodeId, { address }]) => ({ nodeId, address }));
  }

  /**
   * Returns undefined if the claim is accepted, or else a rejection. LOCKED means that another
   * process serves under that name. STALE means that the member has made commits which this
   * process's folder lacks.
   */
  async check(claim: Introduction): Promise<ReplicaFailure | undefined> {
    const { classifier, selfId, isSelfNew, addressOf } = this.ports;
    const { nodeId } = claim;
    // The incarnation that the claimant remembers for this node shows whether the two have met.
    const identity = { ...claim, remembers: claim.remembers?.incarnation };
    if (classifier.classify(identity) === 'foreign') {
      return refused(
        'WRONG_CLUSTER',
        `${selfId} belongs to a different cluster than this ${nodeId}`,
      );
    }
    const incumbent = await this.#pingKnownAddress(nodeId);
    if (incumbent === undefined) {
      // No process responds at the known address, so the member may have moved.
      if (this.#hasOldFolder(claim)) {
        const where = `${nodeId} was last at ${addressOf(nodeId)}`;
        return this.#refuseCopy(claim, `${where}, with newer data than this folder has`);
      }
      if (isSelfNew()) return this.#refuseAsNotReached(nodeId);
      const hasWaitedEnough = this.#recordClaimAndCheckWait(claim);
      return hasWaitedEnough ? undefined : this.#refuseAsNotReached(nodeId);
    }
    this.#newcomers.delete(nodeId);
    // A process responds at the known address. Usually, it is the claimant itself.
    if (isSameProcess(incumbent, claim)) return undefined;
    if (isSelfNew()) return this.#refuseAsNotReached(nodeId);
    if (this.#isIncumbentImpostor(incumbent, claim)) return undefined;
    const clash = `${nodeId} is already serving at ${addressOf(nodeId)}`;
    // An outdated copy gets STALE, and any other claimant LOCKED.
    return this.#hasOldFolder(claim) ? this.#refuseCopy(claim, clash) : refused('LOCKED', clash);
  }

  /** Returns whether the claimant's folder lacks commits that the member is known to have made. */
  #hasOldFolder(claim: Introduction): boolean {
    const remembered = this.ports.memory.of(claim.nodeId);
    return remembered !== undefined && hasLostCommits(remembered, claim, claim.starts ?? []);
  }

  /** Returns STALE. If the claimant is at another address than the member, also reports a copy. */
  #refuseCopy({ nodeId, address }: Introduction, reason: string): ReplicaFailure {
    const { addressOf, clock, onCopy } = this.ports;
    if (address !== undefined && address !== addressOf(nodeId)) {
      if (!this.copies.some((copy) => copy.nodeId === nodeId)) onCopy({ nodeId, address });
      this.#copies.set(nodeId, { address, atMs: clock.monotonicMs() });
    }
    return refused('STALE', reason);
  }

  async #pingKnownAddress(nodeId: string): Promise<PingResponse | undefined> {
    const { rawPeerOf, selfId, clock } = this.ports;
    const raw = rawPeerOf(nodeId);
    if (raw?.connected !== true) return undefined;
    // Ping now rather than rely on earlier contact: only a current response shows whether another
    // process than the claimant is running.
    const response = await raw.ping(
      { from: selfId, gossipUpdates: [] },
      clock.monotonicMs() + PING_TIMEOUT_MS,
    );
    return response.kind === 'pong' ? response : undefined;
  }

  /**
   * Records a claim for a member that does not respond at its known address. Returns true once the
   * claimant has waited long enough for the member to count as gone.
   *
   * Suppose that n2 has just restarted and not reconnected yet, and a process with an empty folder
   * claims to be n2. If accepted, it would receive n2's data and take its place. A process without
   * the member's folder must therefore keep repeating its claim for RECONNECT_MS.
   */
  #recordClaimAndCheckWait({
    nodeId,
    incarnation,
    start = toHex(incarnation),
  }: Introduction): boolean {
    const { clock, memory } = this.ports;
    const nowMs = clock.monotonicMs();
    const remembered = memory.of(nodeId)?.incarnation;
    // The claimant has the member's own folder. Wait only until this node has been up long enough
    // to have reached the known address.
    if (remembered !== undefined && compareIncarnations(remembered, incarnation) === 0) {
      return nowMs - this.#startedMs > PING_TIMEOUT_MS;
    }
    const newcomer = this.#newcomers.get(nodeId);
    if (newcomer?.start === start) return nowMs - newcomer.sinceMs > RECONNECT_MS;
    this.#newcomers.set(nodeId, { start, sinceMs: nowMs });
    return false;
  }

  /**
   * Returns whether the claimant is the real member and the incumbent is not, because only the
   * claimant has the incarnation that this node remembers.
   */
  #isIncumbentImpostor(incumbent: PingResponse, { nodeId, incarnation }: Introduction): boolean {
    const remembered = this.ports.memory.of(nodeId)?.incarnation;
    return (
      remembered !== undefined &&
      compareIncarnations(remembered, incarnation) === 0 &&
      compareIncarnations(remembered, incumbent.incarnation) !== 0
    );
  }

  #refuseAsNotReached(nodeId: string): ReplicaFailure {
    const { selfId, addressOf } = this.ports;
    return refused(
      'UNAVAILABLE',
      `${selfId} has not reached ${nodeId} yet at ${addressOf(nodeId)}, its address in the member list`,
    );
  }
}

/** Compares the process ids, or the incarnations if either side has sent no process id. */
function isSameProcess(incumbent: PingResponse, claim: Introduction): boolean {
  return incumbent.start !== undefined && claim.start !== undefined
    ? incumbent.start === claim.start
    : compareIncarnations(incumbent.incarnation, claim.incarnation) === 0;
}
