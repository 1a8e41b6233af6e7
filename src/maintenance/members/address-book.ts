// Stores the members' addresses in the data folder, because gossip forgets them when all nodes
// stop. It also keeps a clone (a node started on a copy of another node's folder) from joining the
// original's cluster.
//
// 1. At startup, `load` merges the stored addresses with those in this node's settings.
// 2. `PeerConnections` connects to each member at `addressOf`.
// 3. Gossip looks for missing members by querying seeds (addresses that are only asked where the
//    members are). `whyDistrusted` screens each seed's response, and `recordMove` saves a new
//    address.
// 4. A member "accepts" this node by responding to its handshake without a refusal.
//    `recordAcceptance` saves that. Until then, `whyCutOff` may keep a moved node from serving.

import type { GossipUpdate } from '../../core/cluster/membership.js';
import type { Member } from '../../core/cluster/placement.js';
import { findAddress, haveDisjointAddresses, NO_ADDRESS } from '../../core/members/addresses.js';
import type { Layout } from '../../core/members/layout.js';
import { idsOf } from '../../core/members/member-list.js';
import type { LocalReplica } from '../../replica/local-replica.js';
import { ADDRESSES_KEY } from '../../replica/store/meta.js';
import type { NodeSettings } from '../node-ports.js';
import { messageOrRethrow } from './member-ports.js';

type AddressBookSettings = Pick<
  NodeSettings,
  'node' | 'address' | 'listensAt' | 'given' | 'seeds' | 'trustFolder'
>;

/**
 * What is stored, as JSON, about one node. Release 0.4.0 uses only the first two fields, and has no
 * entry for the node itself.
 */
interface Entry {
  /** The address in the member list on which the cluster has agreed. */
  readonly listed: string;
  /** The address that is in use, or `NO_ADDRESS`, a placeholder at which nothing can listen. */
  readonly address: string;
  /** The address in this node's settings at its last start. */
  readonly given?: string | undefined;
  /**
   * For another member: that member has not accepted this node since this node's address changed.
   *
   * For the node itself: it listens at a new address but advertises the old one, and no member has
   * accepted it yet. If it is a clone, the advertised address leads to the original node.
   */
  readonly isUnconfirmed?: boolean | undefined;
  /** Where the member was before this node moved. Kept until any member has accepted this node. */
  readonly formerAddress?: string | undefined;
  /** Only for the node itself: its seeds and given addresses when a member last accepted it. */
  readonly contacts?: readonly string[] | undefined;
  /** Only for the node itself: the address that it listens on. */
  readonly listensAt?: string | undefined;
  /**
   * Only for the node itself: the settings gave all the other members new addresses at the same
   * time as this node. The node may then belong to a clone of the whole cluster, apart from the
   * original.
   */
  readonly isApart?: boolean | undefined;
}

/**
 * Decides at which addresses a node looks for the members, and which seeds it trusts.
 *
 * Suppose that n1 starts at a new address. Either n1 has moved, or it is a clone and the real n1 is
 * still running. It cannot tell which. If it is a clone, the stored address of n2 leads to the
 * original cluster. Hence these rules:
 *
 * - An address that has changed in the settings overrides the stored address.
 * - If the settings do not name n2, n1 opens no replication link to n2.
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
  readonly replacedAddresses: string[] = [];
  #entries: Map<string, Entry>;

  private constructor(
    private readonly replica: LocalReplica,
    private readonly settings: AddressBookSettings,
    private stored: string,
  ) {
    this.#entries = this.#buildInitialEntries(new Map(JSON.parse(stored) as [string, Entry][]));
  }

  static async load(replica: LocalReplica, settings: AddressBookSettings): Promise<AddressBook> {
    const stored = await replica.loadMeta(ADDRESSES_KEY);
    return new AddressBook(replica, settings, stored ? Buffer.from(stored).toString() : '[]');
  }

  addressOf(nodeId: string): string {
    return this.#entries.get(nodeId)?.address ?? NO_ADDRESS;
  }

  /** Returns false if this node has moved, and that member has not accepted it since. */
  isAcceptedBy(nodeId: string): boolean {
    return this.#entries.get(nodeId)?.isUnconfirmed !== true;
  }

  /**
   * The former addresses at which a node that has moved on its own looks for the members that its
   * settings do not name. Empty if the settings contain an unknown address, which may belong to the
   * rest of a cloned cluster.
   */
  get fallbackSeeds(): string[] {
    const entries = [...this.#entries.values()];
    const former = entries.flatMap(({ formerAddress }) => formerAddress ?? []);
    // The addresses in the member list do not count as familiar, because until the first membership
    // change, that list itself comes from the settings.
    const familiar = new Set([this.#self.address, ...former, ...(this.#self.contacts ?? [])]);
    const contacts = this.#configuredAddresses;
    if (contacts.some((address) => !familiar.has(address))) return [];
    return former.filter((address) => !contacts.includes(address));
  }

  /**
   * Returns why the node must not serve, and which setting would help, if it has a new address, no
   * member has accepted it there, and its settings do not name all members. Otherwise returns
   * undefined.
   */
  whyCutOff(): string | undefined {
    const { node } = this.settings;
    const { layout } = this.replica.memberList;
    const others = [...this.#entries].filter(([id]) => id !== node && layout.has(id));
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
    if (this.replacedAddresses.includes(seed)) return undefined;
    if (!this.#configuredAddresses.includes(seed)) {
      if (!this.fallbackSeeds.includes(seed)) return 'this node has already found its cluster';
      // The seed is at a member's former address. Trust it only if it has seen this node go down.
      // Generation 0 means that it has not heard from this node since it restarted itself, for
      // example because the cluster was stopped to copy its disks.
      const aboutSelf = updates.find(({ nodeId }) => nodeId === node);
      const hasSeenSelfDown =
        aboutSelf !== undefined && aboutSelf.generation > 0 && aboutSelf.status !== 'alive';
      if (hasSeenSelfDown) return undefined;
      return `it has not seen ${node} go down, so this node may be a copy`;
    }
    const inBook = Array.from(this.#entries, ([id, { address }]) => ({ id, address }));
    const reported = updates.map(({ nodeId: id, address }) => ({ id, address }));
    return this.#self.isApart === true && haveDisjointAddresses(inBook, reported, node)
      ? "its address for every member differs from this node's settings, so this node may be a copy of its cluster"
      : undefined;
  }

  /** Adds the nodes that are new in a member list, and drops those that it no longer has. */
  applyLayout(layout: Layout): void {
    const { node } = this.settings;
    // After a rescue (a forced membership change), no member may be left that could accept this
    // node.
    const isOnlyNode = layout.nodes.every(({ id }) => id === node);
    const entries = new Map([
      [node, isOnlyNode ? { ...this.#self, isUnconfirmed: undefined } : this.#self],
    ]);
    for (const member of layout.nodes) {
      const entry = this.#entries.get(member.id) ?? this.#newEntry(member, layout);
      entries.set(member.id, { ...entry, listed: member.address });
    }
    this.#entries = entries;
    this.#save();
  }

  recordMove(nodeId: string, address: string): void {
    this.#update(nodeId, { address });
  }

  /** Records that the member has accepted this node. */
  recordAcceptance(nodeId: string): void {
    for (const [id, entry] of this.#entries) {
      const isUnconfirmed = id === nodeId ? undefined : entry.isUnconfirmed;
      this.#entries.set(id, { ...entry, isUnconfirmed, formerAddress: undefined });
    }
    this.#update(this.settings.node, {
      isUnconfirmed: undefined,
      contacts: this.#configuredAddresses,
    });
  }

  get #self(): Entry {
    return this.#entries.get(this.settings.node) as Entry;
  }

  /** All addresses in the settings. */
  get #configuredAddresses(): string[] {
    const { seeds = [], given = [] } = this.settings;
    return [...seeds, ...given.map(({ address }) => address)];
  }

  /** Builds the entries at startup from the stored ones and the settings, by the rules above. */
  #buildInitialEntries(stored: ReadonlyMap<string, Entry>): Map<string, Entry> {
    const { node, listensAt, given: members = [] } = this.settings;
    const { nodes } = this.replica.memberList.layout;
    const self = stored.get(node);
    const formerOwnAddress = self?.address ?? findAddress(nodes, node);
    const ownAddress = this.settings.address ?? formerOwnAddress ?? '';
    const advertisesNewAddress = Boolean(formerOwnAddress) && formerOwnAddress !== ownAddress;
    const listensAtNewAddress = (self?.listensAt ?? listensAt) !== listensAt;
    const hasMoved = advertisesNewAddress || listensAtNewAddress;
    const hasNewIncarnation =
      this.settings.trustFolder === true || this.replica.servingState.state === 'refilling';
    // Release 0.4.0 stored neither an entry for the node itself nor the previous settings.
    const hasOwnEntry = self !== undefined;
    const entries = new Map<string, Entry>();
    // Stays true if the settings name other members, all at new addresses. It is false for a node
    // that has only seeds, because such a node must trust its seeds.
    let areAllAddressesNew = members.some(({ id }) => id !== node);
    for (const { id, address: listed } of nodes.filter((member) => member.id !== node)) {
      const entry = stored.get(id);
      // In a folder from 0.4.0, a stored address is outdated if the listed address has changed.
      const lastKnown = entry && (hasOwnEntry || entry.listed === listed) ? entry.address : listed;
      const given = findAddress(members, id);
      const hasSettingChanged = given !== undefined && given !== entry?.given;
      // In a folder from 0.4.0, every setting looks changed. It then wins only after a move.
      const settingOverrides = hasSettingChanged && (hasMoved || hasOwnEntry);
      let address = lastKnown;
      if (settingOverrides) address = given;
      // After a move, the stored address may lead a clone to the original cluster.
      else if (hasMoved && given === undefined) address = NO_ADDRESS;
      const awaitsAcceptance = hasMoved || entry?.isUnconfirmed === true;
      // Undefined rather than false, so that the field is left out of the JSON.
      const isUnconfirmed = awaitsAcceptance || address === NO_ADDRESS || undefined;
      if (address !== lastKnown && !awaitsAcceptance) this.replacedAddresses.push(lastKnown);
      if (given !== undefined && !hasSettingChanged) areAllAddressesNew = false;
      // The former address becomes a fallback seed, which a new incarnation must not query.
      const beforeMove = hasMoved && !entry?.isUnconfirmed ? lastKnown : entry?.formerAddress;
      const formerAddress = hasNewIncarnation ? undefined : beforeMove;
      entries.set(id, { listed, address, given, isUnconfirmed, formerAddress });
    }
    // Either this is the first start with an address book, or no member has accepted the node since
    // it moved.
    const isNewAtAddress = !self || [...entries.values()].every((entry) => entry.isUnconfirmed);
    const staysApart = !hasMoved && self?.isApart;
    const isApart = (isNewAtAddress && areAllAddressesNew) || staysApart;
    const advertisesOldAddress = formerOwnAddress === ownAddress;
    const isUnconfirmed =
      entries.size > 0 && advertisesOldAddress && (hasMoved || self?.isUnconfirmed);
    // Older folders have no contacts, but the node's former address is often among its seeds.
    const contacts = self?.contacts ?? (formerOwnAddress ? [formerOwnAddress] : []);
    return entries.set(node, {
      listed: ownAddress,
      address: ownAddress,
      listensAt,
      contacts,
      isApart,
      isUnconfirmed,
    });
  }

  /**
   * Builds the entry for a node that is new in the member list. The list keeps the addresses at
   * which its members joined. If this node is no longer at its own listed address, it may be a
   * clone, and the other addresses may belong to the original cluster.
   */
  #newEntry({ id, address: listed }: Member, { list, nodes }: Layout): Entry {
    const { node, given: members = [] } = this.settings;
    const given = findAddress(members, id);
    // While a membership change copies data, `list.before` holds the previous members.
    const isJoining = !idsOf((list.before ?? list).members).includes(id);
    const ownAddress = this.addressOf(node);
    const isSelfAtListedAddress = (findAddress(nodes, node) ?? ownAddress) === ownAddress;
    if (isJoining || isSelfAtListedAddress) return { listed, address: listed, given };
    return { listed, address: given ?? NO_ADDRESS, given, isUnconfirmed: true };
  }

  #update(nodeId: string, change: Partial<Entry>): void {
    const entry = this.#entries.get(nodeId);
    if (entry !== undefined) this.#entries.set(nodeId, { ...entry, ...change });
    this.#save();
  }

  /**
   * Saves the entries in the background. If the write fails, the next start uses the previous ones.
   */
  #save(): void {
    const text = JSON.stringify([...this.#entries]);
    const storesAddresses = this.settings.given !== undefined;
    if (text === this.stored || !storesAddresses) return;
    this.stored = text;
    this.replica.saveMeta(ADDRESSES_KEY, Buffer.from(text)).catch(messageOrRethrow);
  }
}
