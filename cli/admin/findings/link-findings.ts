// The rules of `kvctl doctor` for the links between running nodes. They report refused connections,
// wrong addresses, slow links and cuts (pairs of nodes that cannot reach each other in one or both
// directions). A finding has a code (`trouble`), and is a warning unless `fails` is set. An
// injected fault is one that an operator has switched on for testing.

import { DEFAULT_TIMEOUT_MS } from '../../../src/core/limits.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { formatDuration, joinNames } from '../../output/format.js';
import {
  stripForwardTarget,
  listResponding,
  type ClusterStatus,
  type RespondingMember,
} from '../cluster-status.js';
import { isStaleCopy } from '../recovery-advice.js';
import { isLocalCluster } from './setting-findings.js';
import { isLinked, servesAsReplica } from '../tolerance/availability.js';
import type { Finding } from '../verdict.js';
import { msSinceLastPing, reaches } from '../peers.js';

/** The number of round trips in the longest request, an `atomic` on several keys. */
const MAX_ROUND_TRIPS = 6;
/**
 * Peers send gossip pings regularly. After this long without one, the inbound link counts as cut.
 */
const PING_TIMEOUT_MS = 3_000;
const INJECTED_FAULT_ADVICE = 'This fault was injected, and lasts until it is healed.';

/** For each node, the peers with which it has a broken link. */
type Cuts = Map<RespondingMember, Set<RespondingMember>>;

/** Yields a finding for each problem on a link between two responding nodes. */
export function* checkLinks(status: ClusterStatus): Iterable<Finding> {
  const nodes = new Map(listResponding(status).map((node) => [node.id, node]));
  const cuts: Cuts = new Map(listResponding(status).map((node) => [node, new Set()]));
  // Whether a node dials its peer at another address than the one at which kvctl reached that peer.
  // Normally that is a mistake. But if such a link works, the cluster is behind port mappings, and
  // differing addresses are expected.
  const hasDifferentAddress = ({ nodeId, address }: { nodeId: string; address: string }) =>
    address !== stripForwardTarget(nodes.get(nodeId)?.endpoint ?? address);
  const usesPortMapping = listResponding(status).some(({ report }) =>
    report.peers.some((link) => link.state === 'connected' && hasDifferentAddress(link)),
  );
  for (const node of nodes.values()) {
    for (const link of node.report.peers) {
      const peer = nodes.get(link.nodeId);
      // A stale copy (a process on an old data folder) has its own finding, and must stay
      // disconnected.
      if (peer === undefined || isStaleCopy(node) || isStaleCopy(peer)) continue;
      const isDelayed = [node, peer].some(({ report }) => report.conditions.injected.delayMs > 0);
      if (link.state === 'refused') {
        yield {
          trouble: 'link-refused',
          node: node.id,
          fails: true,
          sentence: `The connection between ${node.id} and ${peer.id} was refused: ${link.reason}.`,
          advice: link.reason.includes(' was revoked ')
            ? 'If the revoked node should stay a member, run kvctl readmit NAME, and then give it a new certificate: kvctl cert renew NAME.'
            : 'Compare their settings, releases and identities.',
        };
      } else if (link.state === 'connecting' && hasDifferentAddress(link) && !usesPortMapping) {
        yield {
          trouble: 'wrong-address',
          node: node.id,
          fails: true,
          sentence: `${node.id} looks for ${peer.id} at ${link.address}, but ${peer.id} answers at ${stripForwardTarget(peer.endpoint)}.`,
          advice: `If ${peer.id} has moved, start ${node.id} with that address in --members or --seeds.`,
        };
      } else if (!reaches(node, peer.id)) {
        // `node` has no working connection to `peer`. That counts as a cut only if both are
        // serving, and no injected delay explains it.
        if (![node, peer].every(({ report }) => servesAsReplica(report))) continue;
        if (isDelayed && !isDropped(node, peer) && !isDropped(peer, node)) continue;
        cuts.get(node)?.add(peer);
        cuts.get(peer)?.add(node);
      } else if (node.id < peer.id) {
        // The link works. Comparing the ids makes each pair appear only once. High latency is a
        // problem only if requests would exceed their timeout.
        if (isDelayed || MAX_ROUND_TRIPS * link.roundTripMs < DEFAULT_TIMEOUT_MS) continue;
        yield {
          trouble: 'network-slow',
          node: node.id,
          sentence: `Calls between ${node.id} and ${peer.id} take ${formatDuration(link.roundTripMs)}.`,
          advice:
            'Check the network between them. If they are that far apart, give clients a longer timeout.',
        };
      }
    }
  }
  yield* reportCuts(cuts, status);
  for (const node of nodes.values()) yield* checkInjectedDelay(node, status);
}

/** Reports an injected delay. Peers give up on a node whose responses miss their ping timeout. */
function* checkInjectedDelay(node: RespondingMember, status: ClusterStatus): Iterable<Finding> {
  const { id, report } = node;
  const { delayMs } = report.conditions.injected;
  if (delayMs === 0) return;
  const lost = listResponding(status)
    .filter((peer) => [node, peer].every((each) => servesAsReplica(each.report)))
    .filter((peer) => !isLinked(node, peer) && !isDropped(node, peer) && !isDropped(peer, node));
  const effect = lost.length > 0 ? ` Its calls to ${joinNames(idsOf(lost))} time out.` : '';
  yield {
    trouble: 'network-slow',
    node: id,
    fails: lost.length > 0,
    sentence: `The messages of ${id} are delayed by ${formatDuration(delayMs)}.${effect}`,
    advice: INJECTED_FAULT_ADVICE,
  };
}

/**
 * Reports each cut once, at the node with more cuts, so that an isolated node produces one finding.
 */
function* reportCuts(cuts: Cuts, status: ClusterStatus): Iterable<Finding> {
  for (const [node, others] of [...cuts].sort(([, a], [, b]) => b.size - a.size)) {
    // Remove the reverse entries, so that the peers do not report the same cuts again.
    for (const other of others) cuts.get(other)?.delete(node);
    const { id } = node;
    const cutPeers = [...others];
    const inboundCut = cutPeers.filter(
      (peer) => receivesNothingFrom(node, peer) && !receivesNothingFrom(peer, node),
    );
    const outboundCut = cutPeers.filter(
      (peer) => receivesNothingFrom(peer, node) && !receivesNothingFrom(node, peer),
    );
    // A cut also counts as two-way if neither direction is known to be the broken one.
    const twoWayCut = cutPeers.filter(
      (peer) => receivesNothingFrom(node, peer) === receivesNothingFrom(peer, node),
    );
    const verb = outboundCut.length === 1 ? 'receives' : 'receive';
    yield* reportCut(status, node, twoWayCut, (names) => `${id} is cut off from ${names}.`);
    yield* reportCut(
      status,
      node,
      inboundCut,
      (names) => `${id} receives nothing from ${names}. The opposite direction works.`,
    );
    yield* reportCut(
      status,
      node,
      outboundCut,
      (names) => `${names} ${verb} nothing from ${id}. The opposite direction works.`,
    );
  }
}

/** Yields one finding for the cut between `node` and `peers`, unless `peers` is empty. */
function* reportCut(
  status: ClusterStatus,
  node: RespondingMember,
  peers: readonly RespondingMember[],
  describe: (peerNames: string) => string,
): Iterable<Finding> {
  if (peers.length === 0) return;
  const names = joinNames(peers.map(({ id }) => id).sort());
  const isInjected = peers.some((peer) => isDropped(node, peer) || isDropped(peer, node));
  const advice = isInjected
    ? INJECTED_FAULT_ADVICE
    : isLocalCluster(status)
      ? 'No fault is injected, so they should connect again within seconds.'
      : `Check firewall and routes between ${node.id} and ${names}.`;
  yield { trouble: 'link-cut', node: node.id, fails: true, sentence: describe(names), advice };
}

/** Whether an injected fault drops the messages in this direction. */
function isDropped(from: RespondingMember, to: RespondingMember): boolean {
  const [sender, receiver] = [from, to].map(({ report }) => report.conditions.injected);
  return Boolean(sender?.dropTo.includes(to.id) || receiver?.dropFrom.includes(from.id));
}

function receivesNothingFrom(node: RespondingMember, peer: RespondingMember): boolean {
  return isDropped(peer, node) || (msSinceLastPing(node, peer.id) ?? 0) > PING_TIMEOUT_MS;
}
