// Helpers for the member addresses that nodes exchange when they discover each other.

import type { Member } from '../cluster/placement.js';

type MemberAddress = Pick<Member, 'id' | 'address'>;

/**
 * A placeholder for an address that a node does not know, or must not reveal. Nothing can listen
 * there.
 */
export const NO_ADDRESS = '0.0.0.0:0';

/** Returns the address of a member, or undefined if it is not listed or has the placeholder. */
export function findAddress(members: readonly MemberAddress[], id: string): string | undefined {
  const address = members.find((member) => member.id === id)?.address;
  return address === NO_ADDRESS ? undefined : address;
}

/**
 * Whether another node seems to belong to a clone of this cluster. A cluster that was started from
 * a copy of another's data has the same cluster identity, so only the addresses tell them apart.
 *
 * It compares the members for which both lists have an address. The result is true if every one of
 * these addresses differs. At least one must be of a member other than `selfId`, because this node
 * alone may simply have moved.
 */
export function haveDisjointAddresses(
  ownMembers: readonly MemberAddress[],
  reportedMembers: readonly MemberAddress[],
  selfId: string,
): boolean {
  const membersInBoth = ownMembers.filter(
    ({ id }) => findAddress(ownMembers, id) && findAddress(reportedMembers, id),
  );
  return (
    membersInBoth.some(({ id }) => id !== selfId) &&
    membersInBoth.every(({ id, address }) => findAddress(reportedMembers, id) !== address)
  );
}
