// Lets the SDK detect "foreign" nodes, which belong to a different cluster than the connection,
// from the `Welcome` that each node sends in its handshake. A cluster has an id, derived from its
// initial settings, and a random identity that distinguishes clusters created with the same
// settings.

import type { ErrorCode } from '../../../core/errors.js';
import type { Welcome } from '../../../io/messages/link.js';

/**
 * Returns why the connection must not use the node that sent `welcome`, or undefined if it may.
 * `clusterWelcome` is an earlier `Welcome` from the connection's own cluster, and `identity` is
 * that cluster's identity, or '' if it is not known yet. A node without an identity may be a member
 * that lost its disk, or part of a new cluster, so it is not used until it has one.
 */
export function findClusterMismatch(
  welcome: Welcome,
  clusterWelcome: Welcome | undefined,
  identity: string,
): { readonly code: ErrorCode; readonly reason: string } | undefined {
  if (clusterWelcome === undefined) return undefined;
  const { clusterName, clusterId, clusterIdentity = '' } = welcome;
  if (clusterId !== clusterWelcome.clusterId) {
    const ownCluster = `${clusterWelcome.clusterName} (${clusterWelcome.clusterId})`;
    const why = `belongs to cluster ${clusterName} (${clusterId}), but this connection is to ${ownCluster}`;
    return { code: 'WRONG_CLUSTER', reason: why };
  }
  if (identity === '' || clusterIdentity === identity) return undefined;
  if (clusterIdentity === '') {
    return {
      code: 'UNAVAILABLE',
      reason: 'has started with an empty data folder',
    };
  }
  const reason =
    `belongs to another cluster that is also named ${clusterName} ` +
    `(its identity is ${clusterIdentity}, but this connection expects ${identity})`;
  return { code: 'WRONG_CLUSTER', reason };
}

/**
 * Whether `next` comes from a `kvctl dev` that has replaced the one that sent `previous`, at the
 * same address. This is the only case in which a connection moves to another cluster.
 */
export function isNextDevNode(next: Welcome, previous: Welcome): boolean {
  return (
    previous.development === true &&
    next.development === true &&
    Boolean(next.clusterIdentity) &&
    next.members[0]?.address === previous.members[0]?.address
  );
}
