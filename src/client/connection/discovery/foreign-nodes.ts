// Lets the SDK detect "foreign" nodes, which belong to a different cluster than the connection,
// from the `Welcome` that each node sends in its handshake. A cluster has an id, derived from its
// initial settings, and a random identity that distinguishes clusters created with the same
// settings.

import type { ErrorCode } from '../../../core/errors.js';
import type { Welcome } from '../../../io/messages/link.js';
import type { NodeState } from '../nodes/node-state.js';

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
      reason: 'is new, and does not know the identity of its cluster yet',
    };
  }
  const reason =
    `belongs to another cluster that is also named ${clusterName} ` +
    `(its identity is ${clusterIdentity}, but this connection expects ${identity})`;
  return { code: 'WRONG_CLUSTER', reason };
}

/**
 * Returns the `Welcome` of a cluster that has replaced the old one at the user's endpoints, if any.
 * All of the following must hold:
 *
 * - Every known node is now foreign or has failed a connection attempt.
 * - A majority of the endpoints respond as the new cluster.
 * - The new cluster lists the remaining endpoints as its members.
 */
export function findReplacementCluster(
  endpoints: readonly string[],
  nodes: readonly NodeState[],
): Welcome | undefined {
  if (!nodes.every((node) => node.foreignWelcome !== undefined || node.isUnreachable))
    return undefined;
  const welcomes = endpoints.map(
    (candidate) => nodes.find(({ endpoint }) => endpoint === candidate)?.foreignWelcome,
  );
  return welcomes.find((welcome) => {
    if (!welcome?.clusterIdentity) return false;
    const remainingEndpoints = endpoints.filter(
      (_, i) => welcomes[i]?.clusterIdentity !== welcome.clusterIdentity,
    );
    return (
      remainingEndpoints.length < endpoints.length / 2 &&
      remainingEndpoints.every((candidate) =>
        welcome.members.some(({ address }) => address === candidate),
      )
    );
  });
}
