// Stores the members' addresses in the data folder, because gossip forgets them when all nodes
// stop. It also keeps a clone (a node started on a copy of another node's folder) from joining the
// original's cluster.
//
// Seeds are addresses that are only asked where the members are. A member "accepts" this node by
// responding to its handshake without a refusal.
//
// This node and each other member have an entry, with these fields:
//
// - `address` is in use, `listed` is from the agreed member list, and `given` is from the settings.
// - `isUnconfirmed`: this node has moved, and the member has not accepted it since. In this node's
//   own entry: it advertises its old address from a new place, and no member has accepted it since.
// - `formerAddress`: where the member was before this node moved.
// - `contacts` (own entry): the addresses in the settings when a member last accepted this node.
// - `isApart` (own entry): this node and all other members got new addresses at the same time.

import type { GossipUpdate } from '../../core/cluster/membership.js';
import type { Member } from '../../core/cluster/placement.js';
import { findAddress, haveDisjointAddresses, NO_ADDRESS } from '../../core/members/addresses.js';
import type { Layout } from '../../core/members/layout.js';
import { idsOf } from '../../core/members/member-list.js';
import type { LocalReplica } from '../../replica/local-replica.js';
import { ADDRESSES_KEY } from '../../replica/store/meta.js';
import type { NodeSettings } from '../node-ports.js';
import {
  buildStartEntries,
  type PeerEntry,
  type SelfEntry,
  type StartSettings,
} from './address-entries.js';
import { messageOrRethrow } from './member-ports.js';

type AddressBookSettings = StartSettings & Pick<NodeSettings, 'seeds' | 'trustFolder'>;

/**
 * Decides at which addresses a node looks for the members, and which seeds it trusts.
 *
 * Suppose that n1 starts at a new address. Either n1 has moved, or it is a clone and the real n1 is
 * still running. It cannot tell which. If it is a clone, the stored address of n2 leads to the
 * original cluster. Hence these rules:
 *
 * - An address that has changed in the settings overrides the stored address.
 * - If the settings do not name n2, n1 does not connect to n2 as a replica.
 * - If only n1's own address is new in its settings, n1 may still query n2 as a seed, which has no
 *   effect on n2. If n2 has seen n1 go down, n1 trusts n2. n1 serves only once a member has
 *   accepted it.
 * - If n1's folder is damaged, or n1 was started with --trust-folder, n1 skips that query. n2
 *   recognizes a clone because it lacks writes that the real n1 has made. But this n1 announces a
 *   data loss, which explains the missing writes, so n2 would accept it while the real n1 is down.
 * - n1 passes on n2's address only after n2 has accepted n1.
 * - If all addresses have changed at once, n1 ignores seeds that know none of the new addresses.
 */
export class AddressBook {
  /**
   * Former addresses that the settings have replaced. They are queried as seeds, in case the
   * settings are wrong.
   */
  readonly #replacedAddresses: readonly string[];
  readonly #self: SelfEntry;
  #peers: Map<string, PeerEntry>;

  private constructor(
    private readonly replica: LocalReplica,
    private readonly settings: AddressBookSettings,
    /** The entries as they were last saved, in JSON. */
    private stored: string,
  ) {
    const hasNewIncarnation =
      settings.trustFolder === true || replica.servingState.state === 'refilling';
    const { nodes } = replica.memberList.layout;
    const entries = buildStartEntries(stored, nodes, settings, hasNewIncarnation);
    this.#self = entries.self;
    this.#peers = entries.peers;
    this.#replacedAddresses = entries.replacedAddresses;
  }

  static async load(replica: LocalReplica, settings: AddressBookSettings): Promise<AddressBook> {
    const stored = await replica.loadMeta(ADDRESSES_KEY);
    return new AddressBook(replica, settings, stored ? Buffer.from(stored).toString() : '[]');
  }

  addressOf(nodeId: string): string {
    return this.#entryOf(nodeId)?.address ?? NO_ADDRESS;
  }

  /** Returns false if this node has moved, and that member has not accepted it since. */
  isAcceptedBy(nodeId: string): boolean {
    return this.#entryOf(nodeId)?.isUnconfirmed !== true;
  }

  /** Every address at which to ask where the members are. */
  get seeds(): string[] {
    return [...this.#configuredAddresses, ...this.#replacedAddresses, ...this.fallbackSeeds];
  }

  /**
   * The former addresses at which a node that has moved on its own looks for the members that its
   * settings do not name. Empty if the settings contain an unknown address, which may belong to the
   * rest of a cloned cluster.
   */
  get fallbackSeeds(): string[] {
    const entries = [...this.#peers.values()];
    const former = entries.flatMap(({ formerAddress }) => formerAddress ?? []);
    // The addresses in the member list do not count as familiar, because until the first membership
    // change, that list itself comes from the settings.
    const familiar = new Set([this.#self.address, ...former, ...(this.#self.contacts ?? [])]);
    const configured = this.#configuredAddresses;
    if (configured.some((address) => !familiar.has(address))) return [];
    return former.filter((address) => !configured.includes(address));
  }

  /**
   * Returns why the node must not serve, and which setting would help, if it has a new address, no
   * member has accepted it there, and its settings do not name all members. Otherwise returns
   * undefined.
   */
  whyCutOff(): string | undefined {
    const { node } = this.settings;
    const { layout } = this.replica.memberList;
    const others = [...this.#peers].filter(([id]) => layout.has(id));
    const isCutOff =
      layout.has(node) &&
      others.every(([, { isUnconfirmed }]) => isUnconfirmed) &&
      others.some(([, { given }]) => given === undefined);
    if (!isCutOff) return undefined;
    const lastKnown = others.map(
      ([id, entry]) => [id, entry.formerAddress ?? entry.listed] as const,
    );
    // If all addresses changed at once, the node would ignore these as seeds, so recommend
    // --members.
    const setting = this.#self.isApart
      ? `--members ${[[node, this.#self.address], ...lastKnown].map((pair) => pair.join('=')).join()}`
      : `--seeds ${lastKnown.map(([, address]) => address).join()}`;
    return (
      'no member has accepted it at its new address yet, so it may be running on a copy of the data folder. ' +
      `If it has moved and this persists, restart it with ${setting} while those nodes are running. ` +
      'If it is a copy, or the others have moved too, name all members in --members. ' +
      `If they are all permanently lost, \`kvctl cluster rescue --lost ${lastKnown.map(([id]) => id).join()}\` shows what a rescue would lose`
    );
  }

  /**
   * Returns why the seed that sent these gossip updates may belong to the cluster that this node
   * was cloned from, or undefined if it is trusted.
   */
  whyDistrusted(seed: string, updates: readonly GossipUpdate[]): string | undefined {
    const { node } = this.settings;
    if (this.#replacedAddresses.includes(seed)) return undefined;
    if (!this.#configuredAddresses.includes(seed)) {
      if (!this.fallbackSeeds.includes(seed)) return 'this node has already found its cluster';
      // The seed is at a member's former address. Trust it only if it has seen this node go down.
      // Generation 0 means that the seed has not heard from this node since the seed's own restart,
      // for example because the cluster was stopped to copy its disks.
      const aboutSelf = updates.find(({ nodeId }) => nodeId === node);
      const hasSeenSelfDown =
        aboutSelf !== undefined && aboutSelf.generation > 0 && aboutSelf.status !== 'alive';
      if (hasSeenSelfDown) return undefined;
      return `it has not seen ${node} go down, so this node may be a copy`;
    }
    const inBook = this.#entries.map(([id, { address }]) => ({ id, address }));
    const reported = updates.map(({ nodeId: id, address }) => ({ id, address }));
    return this.#self.isApart === true && haveDisjointAddresses(inBook, reported, node)
      ? "its address for every member differs from this node's settings, so this node may be a copy of its cluster"
      : undefined;
  }

  /** Adds the nodes that are new in a member list, and drops those that it no longer has. */
  applyLayout(layout: Layout): void {
    const previous = this.#peers;
    this.#peers = new Map();
    for (const member of layout.nodes) {
      const { id, address: listed } = member;
      if (id === this.settings.node) this.#self.listed = listed;
      else this.#peers.set(id, { ...(previous.get(id) ?? this.#newEntry(member, layout)), listed });
    }
    this.#save();
  }

  recordMove(nodeId: string, address: string): void {
    const entry = this.#entryOf(nodeId);
    if (entry !== undefined) entry.address = address;
    this.#save();
  }

  /** Records that the member has accepted this node. */
  recordAcceptance(nodeId: string): void {
    for (const [id, entry] of this.#peers) {
      if (id === nodeId) entry.isUnconfirmed = undefined;
      entry.formerAddress = undefined;
    }
    this.#self.isUnconfirmed = undefined;
    this.#self.contacts = this.#configuredAddresses;
    this.#save();
  }

  #entryOf(nodeId: string): SelfEntry | PeerEntry | undefined {
    return nodeId === this.settings.node ? this.#self : this.#peers.get(nodeId);
  }

  get #entries(): [string, SelfEntry | PeerEntry][] {
    return [[this.settings.node, this.#self], ...this.#peers];
  }

  /** All addresses in the settings. */
  get #configuredAddresses(): string[] {
    const { seeds = [], given = [] } = this.settings;
    return [...seeds, ...given.map(({ address }) => address)];
  }

  /**
   * Builds the entry for a node that is new in the member list. The list keeps the addresses at
   * which its members joined. If this node is no longer at its own listed address, it may be a
   * clone, and the other addresses may belong to the original cluster.
   */
  #newEntry({ id, address: listed }: Member, { list, nodes }: Layout): PeerEntry {
    const { node, given: members = [] } = this.settings;
    const given = findAddress(members, id);
    // While a membership change copies data, `list.before` holds the previous members.
    const isJoining = !idsOf((list.before ?? list).members).includes(id);
    const ownAddress = this.addressOf(node);
    const isSelfAtListedAddress = (findAddress(nodes, node) ?? ownAddress) === ownAddress;
    if (isJoining || isSelfAtListedAddress) return { listed, address: listed, given };
    return { listed, address: given ?? NO_ADDRESS, given, isUnconfirmed: true };
  }

  /**
   * Saves the entries in the background. If the write fails, the next start uses the previous ones.
   */
  #save(): void {
    const text = JSON.stringify(this.#entries);
    // A node whose settings have no `given` list keeps no addresses on disk.
    const storesAddresses = this.settings.given !== undefined;
    if (text === this.stored || !storesAddresses) return;
    this.stored = text;
    this.replica.saveMeta(ADDRESSES_KEY, Buffer.from(text)).catch(messageOrRethrow);
  }
}
