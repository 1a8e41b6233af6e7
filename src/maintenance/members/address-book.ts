import type { Rumour } from '../../core/cluster/membership.js';
import type { Member } from '../../core/cluster/placement.js';
import { addressAmong, areApart, NO_ADDRESS } from '../../core/members/addresses.js';
import type { Layout } from '../../core/members/layout.js';
import { idsOf } from '../../core/members/member-list.js';
import type { LocalReplica } from '../../replica/local-replica.js';
import { ADDRESSES_KEY } from '../../replica/store/meta.js';
import type { NodeSettings } from '../node-ports.js';
import { problemIn } from './member-ports.js';

type BookSettings = Pick<NodeSettings, 'node' | 'address' | 'listensAt' | 'given'>;

/** Release 0.4.0 stores and reads only the first two fields, and no entry of the node itself. */
interface Entry {
  /** What the member list says. */
  readonly listed: string;
  readonly address: string;
  /** What the settings said at the last start. */
  readonly given?: string | undefined;
  /**
   * The member has not accepted this node since this node got a new address. For the node itself:
   * no member has, and it listens elsewhere, so its address may still be that of its original.
   */
  readonly isUnconfirmed?: boolean | undefined;
  /** Only for the node itself. */
  readonly listensAt?: string | undefined;
  /** Only for the node itself: when it got its address, the settings gave all others new ones too. */
  readonly isApart?: boolean | undefined;
}

/**
 * Where a node looks for the members. It is kept on disk, because gossip forgets addresses when all
 * nodes stop.
 *
 * A node that starts at a new address has moved, or runs on a copy of the folder. It cannot tell
 * which, and for a copy every address in the folder leads to the original cluster. So:
 *
 * - An address that has changed in the settings wins over the folder.
 * - At a new address, the node forgets where those members are that its settings do not name.
 * - It passes the address of a member on only after that member has accepted it.
 * - If all addresses have changed at once, it ignores seeds that know none of the new ones.
 */
export class AddressBook {
  /** Former addresses that the settings have replaced. They are asked as seeds, in case of a mistake. */
  readonly replaced: string[] = [];
  #entries: Map<string, Entry>;

  private constructor(
    private readonly replica: LocalReplica,
    private readonly settings: BookSettings,
    private stored: string,
  ) {
    this.#entries = this.#atStart(new Map(JSON.parse(stored) as [string, Entry][]));
  }

  static async load(replica: LocalReplica, settings: BookSettings): Promise<AddressBook> {
    const stored = await replica.loadMeta(ADDRESSES_KEY);
    return new AddressBook(replica, settings, stored ? Buffer.from(stored).toString() : '[]');
  }

  addressOf(nodeId: string): string {
    return this.#entries.get(nodeId)?.address ?? NO_ADDRESS;
  }

  isConfirmed(nodeId: string): boolean {
    return this.#entries.get(nodeId)?.isUnconfirmed !== true;
  }

  /**
   * Whether the seed that sent these rumours may be in the cluster of which this node is a copy.
   */
  distrusts(seed: string, rumours: readonly Rumour[]): boolean {
    const { node } = this.settings;
    if (this.#entries.get(node)?.isApart !== true || this.replaced.includes(seed)) return false;
    const own = Array.from(this.#entries, ([id, { address }]) => ({ id, address }));
    const told = rumours.map(({ nodeId: id, address }) => ({ id, address }));
    return areApart(own, told, node);
  }

  /** Adds the nodes that a member list brings, and drops those that it no longer has. */
  follow(layout: Layout): void {
    const { node } = this.settings;
    const entries = new Map([[node, this.#entries.get(node) as Entry]]);
    for (const member of layout.nodes) {
      const entry = this.#entries.get(member.id) ?? this.#newEntry(member, layout);
      entries.set(member.id, { ...entry, listed: member.address });
    }
    this.#entries = entries;
    this.#save();
  }

  moved(nodeId: string, address: string): void {
    this.#change(nodeId, { address });
  }

  /** The member has accepted this node. */
  confirm(nodeId: string): void {
    for (const id of [nodeId, this.settings.node])
      if (!this.isConfirmed(id)) this.#change(id, { isUnconfirmed: undefined });
  }

  #atStart(stored: ReadonlyMap<string, Entry>): Map<string, Entry> {
    const { node, listensAt, given: members = [] } = this.settings;
    const { nodes } = this.replica.list.layout;
    const self = stored.get(node);
    const former = self?.address ?? addressAmong(nodes, node);
    const own = this.settings.address ?? former ?? '';
    const hasMoved =
      (Boolean(former) && former !== own) || (self?.listensAt ?? listensAt) !== listensAt;
    const entries = new Map<string, Entry>();
    // A node that has only seeds must believe them.
    let isAllNew = members.some(({ id }) => id !== node);
    for (const { id, address: listed } of nodes.filter((member) => member.id !== node)) {
      const entry = stored.get(id);
      const known = entry && (self || entry.listed === listed) ? entry.address : listed;
      const given = addressAmong(members, id);
      const isNew = given !== undefined && given !== entry?.given;
      // A folder of release 0.4.0 has no entry of the node, and does not say what the settings were.
      const wins = isNew && (hasMoved || self !== undefined);
      const address = wins ? given : hasMoved && given === undefined ? NO_ADDRESS : known;
      const wasUnconfirmed = hasMoved || entry?.isUnconfirmed === true;
      const isUnconfirmed = wasUnconfirmed || address === NO_ADDRESS || undefined;
      if (address !== known && !wasUnconfirmed) this.replaced.push(known);
      if (given !== undefined && !isNew) isAllNew = false;
      entries.set(id, { listed, address, given, isUnconfirmed });
    }
    const isArriving = !self || [...entries.values()].every((entry) => entry.isUnconfirmed);
    const isApart = (isArriving && isAllNew) || (!hasMoved && self?.isApart);
    const isUnconfirmed = entries.size > 0 && former === own && (hasMoved || self?.isUnconfirmed);
    return entries.set(node, { listed: own, address: own, listensAt, isApart, isUnconfirmed });
  }

  /**
   * A list keeps the addresses at which its members joined. If this node is no longer at its own,
   * then those of the others may belong to the original of this node.
   */
  #newEntry({ id, address: listed }: Member, { list, nodes }: Layout): Entry {
    const { node, given: members = [] } = this.settings;
    const given = addressAmong(members, id);
    const isJoining = !idsOf((list.before ?? list).members).includes(id);
    const own = this.addressOf(node);
    if (isJoining || (addressAmong(nodes, node) ?? own) === own)
      return { listed, address: listed, given };
    return { listed, address: given ?? NO_ADDRESS, given, isUnconfirmed: true };
  }

  #change(nodeId: string, change: Partial<Entry>): void {
    const entry = this.#entries.get(nodeId);
    if (entry !== undefined) this.#entries.set(nodeId, { ...entry, ...change });
    this.#save();
  }

  /** If the disk fails, the next start goes by the entries before. */
  #save(): void {
    const text = JSON.stringify([...this.#entries]);
    if (text === this.stored || this.settings.given === undefined) return;
    this.stored = text;
    this.replica.saveMeta(ADDRESSES_KEY, Buffer.from(text)).catch(problemIn);
  }
}
