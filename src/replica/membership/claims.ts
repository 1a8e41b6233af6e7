import { hexOf } from '../../core/bytes.js';
import { compareIncarnations } from '../../core/cluster/incarnation.js';
import type { Clock } from '../../io/ports/clock.js';
import type { Peer, PingAnswer, ReplicaFailure } from '../../io/messages/peer.js';
import type { Introduction } from '../../io/messages/peer-rpcs.js';
import { refused } from '../failure.js';
import { hasLost, type PeerMemory } from './peer-memory.js';
import type { Recognition } from './recognition.js';

/** How long an introduction waits for an answer from the known address of the member. */
const ANSWER_MS = 1_000;
/** After a restart of a member, the connection to it is open again within this time. */
const RECONNECT_MS = 2_500;
/** A process that is refused for its old folder asks again within this time, as long as it runs. */
const ASKS_AGAIN_MS = 5_000;

/** A process that runs on an old folder of a member, at another address. */
export interface RefusedCopy {
  readonly nodeId: string;
  readonly address: string;
}

export interface ClaimPorts {
  readonly selfId: string;
  /** The connection to the member of that name, at its known address. */
  readonly rawPeerOf: (nodeId: string) => Peer | undefined;
  readonly addressOf: (nodeId: string) => string;
  /**
   * The own folder was empty, and the node has not served yet. So it knows other members by their
   * addresses only.
   */
  readonly isNew: () => boolean;
  readonly recognition: Recognition;
  readonly memory: PeerMemory;
  readonly clock: Clock;
  /** Called when a copy is refused that was not refused a moment ago. */
  readonly onCopy: (copy: RefusedCopy) => void;
}

/**
 * Decides whether a process that claims to be a member is believed.
 *
 * A member may move to another address, and may lose its disk. But a second process may have its
 * name by mistake, through a copied unit file or a copied folder. If other nodes believed it,
 * they would take the real member for one that has lost its data. So a claim is believed only if
 * no other process answers under that name at the known address.
 *
 * The member may also be down for a moment. A folder that lacks commits which the member has made
 * is a copy, or that of a machine that was replaced. So it is believed only at the known address.
 */
export class Claims {
  readonly #startedMs: number;
  /** By member: the process that claims to be it without having its folder, and since when. */
  readonly #newcomers = new Map<string, { readonly start: string; readonly sinceMs: number }>();
  /** By member: the last copy that was refused, and when. */
  readonly #copies = new Map<string, { readonly address: string; readonly atMs: number }>();

  constructor(private readonly ports: ClaimPorts) {
    this.#startedMs = ports.clock.monotonicMs();
  }

  /** The refused copies that still run. */
  get copies(): RefusedCopy[] {
    const sinceMs = this.ports.clock.monotonicMs() - ASKS_AGAIN_MS;
    return [...this.#copies]
      .filter(([, { atMs }]) => atMs > sinceMs)
      .map(([nodeId, { address }]) => ({ nodeId, address }));
  }

  /**
   * Why the claim is refused; undefined if it is believed. LOCKED: another process serves under
   * that name. STALE: the member has gone on since the folder of this process was in use.
   */
  async check(claim: Introduction): Promise<ReplicaFailure | undefined> {
    const { recognition, selfId, isNew, addressOf } = this.ports;
    const { nodeId } = claim;
    const identity = { ...claim, remembers: claim.remembers?.incarnation };
    if (recognition.classify(identity) === 'foreign') {
      return refused('WRONG_CLUSTER', `${selfId} belongs to another cluster than this ${nodeId}`);
    }
    const known = await this.#whoIsKnownAs(nodeId);
    if (known === undefined) {
      if (this.#hasOldFolder(claim)) {
        const where = `${nodeId} was last at ${addressOf(nodeId)}`;
        return this.#refuseCopy(claim, `${where}, with later data than this folder has`);
      }
      return isNew() || !this.#isGone(claim) ? this.#notMet(nodeId) : undefined;
    }
    this.#newcomers.delete(nodeId);
    if (isSameProcess(known, claim)) return undefined;
    if (isNew()) return this.#notMet(nodeId);
    if (this.#isSuperseded(known, claim)) return undefined;
    const clash = `${nodeId} serves at ${addressOf(nodeId)} already`;
    // Releases that name no address keep from serving only after LOCKED.
    return claim.address !== undefined && this.#hasOldFolder(claim)
      ? this.#refuseCopy(claim, clash)
      : refused('LOCKED', clash);
  }

  #hasOldFolder(claim: Introduction): boolean {
    const remembered = this.ports.memory.of(claim.nodeId);
    return remembered !== undefined && hasLost(remembered, claim, claim.starts ?? []);
  }

  #refuseCopy({ nodeId, address }: Introduction, why: string): ReplicaFailure {
    const { addressOf, clock, onCopy } = this.ports;
    if (address !== undefined && address !== addressOf(nodeId)) {
      if (!this.copies.some((copy) => copy.nodeId === nodeId)) onCopy({ nodeId, address });
      this.#copies.set(nodeId, { address, atMs: clock.monotonicMs() });
    }
    return refused('STALE', why);
  }

  async #whoIsKnownAs(nodeId: string): Promise<PingAnswer | undefined> {
    const { rawPeerOf, selfId, clock } = this.ports;
    const raw = rawPeerOf(nodeId);
    if (raw?.connected !== true) return undefined;
    // Ask at this moment: a process that answers now is another one than the one that makes the
    // claim.
    const answer = await raw.ping({ from: selfId, rumours: [] }, clock.monotonicMs() + ANSWER_MS);
    return answer.kind === 'pong' ? answer : undefined;
  }

  /**
   * Whether the member is gone. Nobody answers under its name, but it may just have restarted,
   * with no connection yet. A newcomer that is believed then would receive the member's data and
   * take its place. So a process without the member's folder must repeat its claim for a while.
   */
  #isGone({ nodeId, incarnation, start = hexOf(incarnation) }: Introduction): boolean {
    const { clock, memory } = this.ports;
    const nowMs = clock.monotonicMs();
    const remembered = memory.of(nodeId)?.incarnation;
    if (remembered !== undefined && compareIncarnations(remembered, incarnation) === 0) {
      return nowMs - this.#startedMs > ANSWER_MS;
    }
    const newcomer = this.#newcomers.get(nodeId);
    if (newcomer?.start === start) return nowMs - newcomer.sinceMs > RECONNECT_MS;
    this.#newcomers.set(nodeId, { start, sinceMs: nowMs });
    return false;
  }

  /** The claim comes from the node that is remembered, and the process that answers came later. */
  #isSuperseded(known: PingAnswer, { nodeId, incarnation }: Introduction): boolean {
    const remembered = this.ports.memory.of(nodeId)?.incarnation;
    return (
      remembered !== undefined &&
      compareIncarnations(remembered, incarnation) === 0 &&
      compareIncarnations(remembered, known.incarnation) !== 0
    );
  }

  #notMet(nodeId: string): ReplicaFailure {
    const { selfId, addressOf } = this.ports;
    return refused(
      'UNAVAILABLE',
      `${selfId} has not reached ${nodeId} yet at ${addressOf(nodeId)}, its address in the member list`,
    );
  }
}

function isSameProcess(known: PingAnswer, claim: Introduction): boolean {
  return known.start !== undefined && claim.start !== undefined
    ? known.start === claim.start
    : compareIncarnations(known.incarnation, claim.incarnation) === 0;
}
