// The address book stores the network address of every node, including this one. This file defines
// its entries, and updates them at startup from the node's settings.
//
// The rules protect against a *clone*: a node that was started on a copy of another node's folder,
// and whose stored addresses lead to the original's cluster. A node that finds itself at a new
// address may be a clone, so it distrusts those addresses until a member *accepts* it, by
// responding to its introduction without a refusal. A *seed* is an address that is only asked where
// the members are.

import type { Member } from '../../core/cluster/placement.js';
import { findAddress, NO_ADDRESS } from '../../core/members/addresses.js';
import type { NodeSettings } from '../node-ports.js';

export type StartSettings = Pick<NodeSettings, 'node' | 'address' | 'listensAt' | 'given'>;

/** What is stored, as JSON, about any node. Release 0.4.0 has only this, and only for its peers. */
interface Entry {
  /** The address in the member list on which the cluster has agreed. */
  listed: string;
  /** The address that is in use, or `NO_ADDRESS`, a placeholder at which nothing can listen. */
  address: string;
}

export interface PeerEntry extends Entry {
  /** The address in this node's settings at its last start. */
  readonly given?: string | undefined;
  /** The member has not accepted this node since this node's address changed. */
  isUnconfirmed?: boolean | undefined;
  /** Where the member was before this node moved. Kept until any member has accepted this node. */
  formerAddress?: string | undefined;
}

export interface SelfEntry extends Entry {
  readonly listensAt?: string | undefined;
  /** Its seeds and given addresses when a member last accepted it. */
  contacts?: readonly string[] | undefined;
  /**
   * True if this node and all other members got new addresses at the same time. That happens when
   * someone copies the data folders of a whole cluster and starts the copy next to the original.
   */
  readonly isApart?: boolean | undefined;
  /**
   * It listens at a new address but advertises the old one, and no member has accepted it yet. If
   * it is a clone, the advertised address leads to the original node.
   */
  isUnconfirmed?: boolean | undefined;
}

/**
 * How this node's address compares with its address at the previous startup:
 *
 * - `moved`: the node advertises or listens at a new address.
 * - `same`: it is where it was at its last start.
 * - `first`: it has not moved, and its folder has no earlier settings: it is new, or from 0.4.0.
 */
type Start = 'moved' | 'same' | 'first';

/**
 * Builds the entries at startup from the stored ones (`json`), the member list's nodes and the
 * settings. `hasNewIncarnation` means that the node is about to announce a data loss.
 * `replacedAddresses` are the members' stored addresses that new settings have overridden.
 */
export function buildStartEntries(
  json: string,
  nodes: readonly Member[],
  settings: StartSettings,
  hasNewIncarnation: boolean,
): { self: SelfEntry; peers: Map<string, PeerEntry>; replacedAddresses: string[] } {
  const { node, listensAt, given: members = [] } = settings;
  const stored = parseEntries(json, nodes, node);
  const formerAddress = stored.self?.address ?? findAddress(nodes, node);
  const address = settings.address ?? formerAddress ?? '';
  const start = classifyStart(stored.self, formerAddress, settings);

  const peers = new Map<string, PeerEntry>();
  const replacedAddresses: string[] = [];
  // Stays true if the settings name other members, all at new addresses. It is false for a node
  // that has only seeds, because such a node must trust its seeds.
  let areAllAddressesNew = members.some(({ id }) => id !== node);
  for (const [id, before] of stored.peers) {
    const entry = buildPeerEntry(start, before, findAddress(members, id));
    // A member's former address is queried as a seed. A node with a new incarnation must not do
    // that: its data loss would explain its missing writes, so the member could accept a clone.
    if (hasNewIncarnation) entry.formerAddress = undefined;
    if (start === 'same' && !before.isUnconfirmed && entry.address !== before.address)
      replacedAddresses.push(before.address);
    if (entry.given !== undefined && entry.given === before.given) areAllAddressesNew = false;
    peers.set(id, entry);
  }

  const hasMoved = start === 'moved';
  // Whether this is the node's first start at this address, or no member has accepted it there.
  const isNewAtAddress =
    start !== 'same' || [...peers.values()].every((peer) => peer.isUnconfirmed);
  const self = {
    listed: address,
    address,
    listensAt,
    // Folders of earlier releases have no `contacts`, but the node's former address is often among
    // its seeds.
    contacts: stored.self?.contacts ?? (formerAddress ? [formerAddress] : []),
    isApart: (isNewAtAddress && areAllAddressesNew) || (!hasMoved && stored.self?.isApart),
    isUnconfirmed:
      peers.size > 0 && address === formerAddress && (hasMoved || stored.self?.isUnconfirmed),
  };
  return { self, peers, replacedAddresses };
}

/** Reads the entries of any release. Every other node in the member list gets one. */
function parseEntries(
  json: string,
  nodes: readonly Member[],
  selfId: string,
): { self: SelfEntry | undefined; peers: Map<string, PeerEntry> } {
  const stored = new Map(JSON.parse(json) as [string, Entry][]);
  const self = stored.get(selfId);
  const peers = new Map<string, PeerEntry>();
  for (const { id, address: listed } of nodes.filter((member) => member.id !== selfId)) {
    const entry = stored.get(id);
    // In a folder from 0.4.0, which has no entry for the node itself, a stored address is outdated
    // if the listed address has changed.
    const address = entry && (self || entry.listed === listed) ? entry.address : listed;
    peers.set(id, { ...entry, listed, address });
  }
  return { self, peers };
}

function classifyStart(
  self: SelfEntry | undefined,
  formerAddress: string | undefined,
  { address = formerAddress, listensAt }: StartSettings,
): Start {
  if (formerAddress && formerAddress !== address) return 'moved';
  if (self === undefined) return 'first';
  // If no listening address was stored, it counts as unchanged.
  return (self.listensAt ?? listensAt) === listensAt ? 'same' : 'moved';
}

function buildPeerEntry(start: Start, before: PeerEntry, given: string | undefined): PeerEntry {
  const { listed } = before;
  // The address in the settings wins only if it has changed since the last start.
  const latest = given === undefined || given === before.given ? before.address : given;
  if (start === 'moved') {
    // After a move, the stored address may lead a clone to the original cluster.
    const address = given === undefined ? NO_ADDRESS : latest;
    const formerAddress = before.isUnconfirmed ? before.formerAddress : before.address;
    return { listed, address, given, isUnconfirmed: true, formerAddress };
  }
  // At a first start there are no earlier settings to compare with, so keep the stored address.
  const address = start === 'first' ? before.address : latest;
  // Undefined rather than false, so that the field is left out of the JSON.
  const isUnconfirmed = before.isUnconfirmed || address === NO_ADDRESS || undefined;
  return { listed, address, given, isUnconfirmed, formerAddress: before.formerAddress };
}
