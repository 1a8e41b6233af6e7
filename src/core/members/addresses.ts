import type { Member } from '../cluster/placement.js';

type Placed = Pick<Member, 'id' | 'address'>;

/** Stands for an address that a node does not know, or must not give out. Nothing can listen there. */
export const NO_ADDRESS = '0.0.0.0:0';

export function addressAmong(members: readonly Placed[], id: string): string | undefined {
  const address = members.find((member) => member.id === id)?.address;
  return address === NO_ADDRESS ? undefined : address;
}

/**
 * Whether two nodes have no address in common, although both know where another member than `selfId`
 * is. A cluster and its copy have the same identity, so only this tells them apart.
 */
export function areApart(own: readonly Placed[], told: readonly Placed[], selfId: string): boolean {
  const shared = own.filter(({ id }) => addressAmong(own, id) && addressAmong(told, id));
  return (
    shared.some(({ id }) => id !== selfId) &&
    shared.every(({ id, address }) => addressAmong(told, id) !== address)
  );
}
