// The handshake that opens a channel. The client sends a `Hello`, and the node responds with a
// `Welcome`. This file builds the hello, and checks that both sides belong to the same cluster and
// are compatible.
//
// A hello identifies its cluster in two ways. `clusterId` is derived from the configuration
// (`ClusterFacts`), so two separate clusters can share it. `clusterIdentity` is a random id that is
// chosen at the cluster's first start, and tells such clusters apart.

import { KEY_GROUPS_FEATURE } from '../../core/cluster/key-groups.js';
import { describeKeyGroups, hasKeyGroups } from '../../core/cluster/cluster-id.js';
import { cellOf } from '../../core/cluster/cells.js';
import { toHex } from '../../core/bytes.js';
import { KvError, type ErrorCode } from '../../core/errors.js';
import type { Member } from '../../core/cluster/placement.js';
import type { ClusterFacts } from '../../io/messages/link.js';
import { membersFromWire } from './codec.js';
import { hexToWire, PROTOCOLS, type v1 } from './messages.js';
import { explainTooOld } from '../../core/cluster/features.js';

// The way to upgrade is part of the message, because the other side shows its own advice.
const TOO_OLD = 'runs a release before 0.10.0, which is too old';
const UPGRADE_NODES = 'install 0.11.0 on every node before any later release';
const UPGRADE_CLIENT = 'upgrade its SDK or kvctl to 0.11.0 or later';

/**
 * Builds a node's hello. The object is reused for every reconnect, so fields that can change are
 * getters.
 */
export function buildNodeHello(
  nodeId: string,
  facts: ClusterFacts,
  clusterIdentity = (): string => '',
): v1.Hello.$Properties {
  return {
    get clusterIdentity() {
      return hexToWire(clusterIdentity());
    },
    ...PROTOCOLS,
    // `knows` lists the features that this release supports. `needs` lists the features that it
    // requires of other nodes.
    knows: [...(facts.knows ?? [])],
    get needs() {
      return [...(facts.needs ?? [])];
    },
    nodeId,
    clusterId: facts.clusterId,
    clusterName: facts.clusterName,
    members: facts.members.map(({ id, address, zone, seat }) => ({
      id,
      address,
      zone,
      ...(seat && { seat }),
    })),
    replicationFactor: facts.replicationFactor,
  };
}

export function buildClientHello(clusterIdentity = (): string => ''): v1.Hello.$Properties {
  return {
    ...PROTOCOLS,
    knows: [KEY_GROUPS_FEATURE],
    get clusterIdentity() {
      return hexToWire(clusterIdentity());
    },
  };
}

/** Checks a hello on the receiving node. Returns the error that refuses it, or undefined. */
export function checkHello(
  hello: v1.Hello,
  nodeId: string,
  facts: ClusterFacts,
): KvError | undefined {
  // Only nodes send a node id. An SDK client leaves it empty.
  const sender = hello.nodeId === '' ? 'the client' : `node ${hello.nodeId}`;
  const refuse = (code: ErrorCode, reason: string) => new KvError(code, reason, { node: nodeId });
  const receiver = `node ${nodeId}`;
  if (!sharesProtocol(hello)) {
    const reason = `${receiver} speaks protocol ${formatProtocolRange(PROTOCOLS)}, ${sender} speaks ${formatProtocolRange(hello)}`;
    return refuse('INCOMPATIBLE', reason);
  }
  if (isTooOld(hello.knows)) {
    const way = hello.nodeId === '' ? UPGRADE_CLIENT : UPGRADE_NODES;
    return refuse('INCOMPATIBLE', `${sender} ${TOO_OLD} for ${receiver}; ${way}`);
  }
  // An empty `clusterId` or `clusterIdentity` is unknown, and is not compared.
  if (hello.clusterId !== '' && hello.clusterId !== facts.clusterId) {
    const reason = `${receiver} belongs to cluster "${facts.clusterName}", ${sender} to "${hello.clusterName || hello.clusterId}"`;
    return refuse('WRONG_CLUSTER', `${reason}: ${describeDifferences(hello, nodeId, facts)}`);
  }
  const identity = toHex(hello.clusterIdentity);
  const ownIdentity = facts.clusterIdentity ?? '';
  if (identity !== '' && ownIdentity !== '' && identity !== ownIdentity) {
    const reason = `${receiver} belongs to a different cluster than ${sender}, though both are called "${facts.clusterName}"`;
    return refuse('WRONG_CLUSTER', `${reason} (${ownIdentity} here, ${identity} there)`);
  }
  // Clients store no data, so they need not support the features that the cluster has finalized.
  if (hello.nodeId === '') return undefined;
  // Each of the two nodes must support every feature that the other requires.
  const tooOld =
    explainTooOld(hello.nodeId, hello.knows, facts.needs ?? []) ??
    explainTooOld(nodeId, facts.knows ?? [], hello.needs);
  return tooOld === undefined ? undefined : refuse('INCOMPATIBLE', tooOld);
}

/** Checks a welcome on the client. Returns the error that refuses it, or undefined. */
export function checkWelcome(
  welcome: v1.Welcome.$Properties,
  endpoint: string,
): KvError | undefined {
  if (sharesProtocol(welcome)) return checkNodeRelease(welcome.knows ?? [], endpoint);
  return new KvError(
    'INCOMPATIBLE',
    `${endpoint} speaks protocol ${formatProtocolRange(welcome)}, this side speaks ${formatProtocolRange(PROTOCOLS)}`,
    { node: endpoint },
  );
}

/** Returns the error that refuses a node whose release supports only the features in `knows`. */
export function checkNodeRelease(knows: readonly string[], endpoint: string): KvError | undefined {
  if (!isTooOld(knows)) return undefined;
  return new KvError('INCOMPATIBLE', `${endpoint} ${TOO_OLD}; ${UPGRADE_NODES}`, {
    node: endpoint,
    advice: 'Until then, use the SDK and kvctl of 0.11.0. See cluster/docs/upgrading.md.',
  });
}

/** The handshakes of 0.10.0 and later have this feature. A hello does not name its release. */
function isTooOld(knows: readonly string[]): boolean {
  return !knows.includes(KEY_GROUPS_FEATURE);
}

type Protocols = Pick<v1.Hello.$Properties, 'protocol' | 'highestProtocol'>;

/** `protocol` is the lowest supported version. Without `highestProtocol`, it is the only one. */
function protocolRangeOf({
  protocol,
  highestProtocol,
}: Protocols): [lowest: number, highest: number] {
  return [protocol ?? 0, Math.max(protocol ?? 0, highestProtocol ?? 0)];
}

function sharesProtocol(other: Protocols): boolean {
  const [lowest, highest] = protocolRangeOf(other);
  return lowest <= PROTOCOLS.highestProtocol && highest >= PROTOCOLS.protocol;
}

/** Returns, for example, `3 to 4`, or `3` if only one version is supported. */
function formatProtocolRange(protocols: Protocols): string {
  return [...new Set(protocolRangeOf(protocols))].join(' to ');
}

/** Describes how two clusters differ, to help the operator find the wrong configuration. */
function describeDifferences(hello: v1.Hello, nodeId: string, facts: ClusterFacts): string {
  const differences: string[] = [];
  if (hello.clusterName !== '' && hello.clusterName !== facts.clusterName) {
    differences.push(`the names differ ("${facts.clusterName}" here)`);
  }
  if (hello.nodeId !== '') {
    if (hasKeyGroups(hello.clusterId) !== hasKeyGroups(facts.clusterId)) {
      differences.push(
        `${hello.nodeId} runs ${describeKeyGroups(hello.clusterId)}, and ${nodeId} ${describeKeyGroups(facts.clusterId)}`,
      );
    }
    const here = formatMembers(facts.members);
    const members = membersFromWire(hello.members);
    const there = formatMembers(members);
    if (here !== there) differences.push(`the members differ (${here} here, ${there} there)`);
    else if (members.some(cellOf) !== facts.members.some(cellOf))
      differences.push(
        `of the two, only ${members.some(cellOf) ? hello.nodeId : nodeId} runs with --cells`,
      );
    if (hello.replicationFactor !== facts.replicationFactor) {
      differences.push(
        `the replication factors differ (${facts.replicationFactor} here, ${hello.replicationFactor} there)`,
      );
    }
  }
  return differences.length === 0
    ? `the cluster ids differ (${facts.clusterId} here, ${hello.clusterId} there)`
    : differences.join('; ');
}

function formatMembers(members: readonly Member[]): string {
  return members
    .map(({ id, zone }) => `${id}/${zone}`)
    .sort()
    .join(', ');
}
