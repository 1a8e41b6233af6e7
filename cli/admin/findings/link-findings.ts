// The rules of `kvctl doctor` for the links between running nodes. They report refused connections,
// wrong addresses, slow links and cuts (pairs of nodes that cannot reach each other in one or both
// directions).

import { DEFAULT_TIMEOUT_MS } from '../../../src/core/limits.js';
import { formatDuration, formatNames } from '../../output/format.js';
import { addressIn, running, type Look, type Running } from '../look.js';
import { isCopy } from '../next-step.js';
import { isLocalCluster } from './setting-findings.js';
import type { Finding } from '../verdict.js';
import { heardAgoMs, reaches } from '../peers.js';

/** The number of round trips in the longest request, an `atomic` on several keys. */
const MOST_ROUND_TRIPS = 6;
/** After this long without a ping from a peer, a node is considered not to receive from it. */
const SILENT_MS = 3_000;
const INJECTED = 'This fault was injected, and lasts until it is healed.';

/** For each node, the peers with which it has a broken link. */
type Cuts = Map<Running, Set<Running>>;

/** Yields a finding for each problem on a link between two responding nodes. */
export function* linkFindings(look: Look): Iterable<Finding> {
  const nodes = new Map(running(look).map((node) => [node.id, node]));
  const cuts: Cuts = new Map(running(look).map((node) => [node, new Set()]));
  // Behind port mappings, nodes reach each other at other addresses than this machine does.
  const isElsewhere = ({ nodeId, address }: { nodeId: string; address: string }) =>
    address !== addressIn(nodes.get(nodeId)?.endpoint ?? address);
  const isMapped = running(look).some(({ report }) =>
    report.peers.some((link) => link.state === 'connected' && isElsewhere(link)),
  );
  for (const node of nodes.values()) {
    for (const link of node.report.peers) {
      const peer = nodes.get(link.nodeId);
      // A stale copy (a process on an old data folder) has its own finding, and must stay
      // disconnected.
      if (peer === undefined || isCopy(node) || isCopy(peer)) continue;
      if (link.state === 'refused') {
        yield {
          trouble: 'link-refused',
          node: node.id,
          fails: true,
          sentence: `${node.id} does not work with ${peer.id}: ${link.reason}.`,
          advice: link.reason.includes(' was revoked at ')
            ? 'If the revoked node should stay a member, give it a new certificate: kvctl cert renew NAME.'
            : 'Compare their settings, releases and identities.',
        };
      } else if (link.state === 'connecting' && isElsewhere(link) && !isMapped) {
        yield {
          trouble: 'wrong-address',
          node: node.id,
          fails: true,
          sentence: `${node.id} looks for ${peer.id} at ${link.address}, but ${peer.id} answers at ${addressIn(peer.endpoint)}.`,
          advice: `If ${peer.id} has moved, start ${node.id} with that address in --members or --seeds.`,
        };
      } else if (!reaches(node, peer.id)) {
        if ([node, peer].some(({ report }) => report.state !== 'serving')) continue;
        cuts.get(node)?.add(peer);
        cuts.get(peer)?.add(node);
      // The order of the ids makes each pair appear only once.
      } else if (node.id < peer.id) {
        // High latency is a problem only if it was injected, or if requests would exceed their
        // timeout.
        const isInjected = [node, peer].some(({ report }) => report.conditions?.injected.delayMs);
        if (!isInjected && MOST_ROUND_TRIPS * link.roundTripMs < DEFAULT_TIMEOUT_MS) continue;
        yield {
          trouble: 'network-slow',
          node: node.id,
          sentence: `Calls between ${node.id} and ${peer.id} take ${formatDuration(link.roundTripMs)}.`,
          advice: isInjected
            ? INJECTED
            : 'Check the network between them. If they are that far apart, give clients a longer timeout.',
        };
      }
    }
  }
  yield* cutFindings(cuts, look);
}

/**
 * Reports each cut once, at the node with more cuts, so that an isolated node produces one finding.
 */
function* cutFindings(cuts: Cuts, look: Look): Iterable<Finding> {
  for (const [node, others] of [...cuts].sort(([, a], [, b]) => b.size - a.size)) {
    for (const other of others) cuts.get(other)?.delete(node);
    const found = (peers: Running[], sentence: (names: string) => string): Finding[] => {
      if (peers.length === 0) return [];
      const names = formatNames(peers.map(({ id }) => id).sort());
      const advice = peers.some((peer) => isDropped(node, peer) || isDropped(peer, node))
        ? INJECTED
        : isLocalCluster(look)
          ? 'No fault is injected, so they should connect again within seconds.'
          : `Check firewall and routes between ${node.id} and ${names}.`;
      return [
        { trouble: 'link-cut', node: node.id, fails: true, sentence: sentence(names), advice },
      ];
    };
    const { id } = node;
    const all = [...others];
    const unheard = all.filter((peer) => isDeaf(node, peer) && !isDeaf(peer, node));
    const deaf = all.filter((peer) => isDeaf(peer, node) && !isDeaf(node, peer));
    const both = all.filter((peer) => isDeaf(node, peer) === isDeaf(peer, node));
    const hear = deaf.length === 1 ? 'hears' : 'hear';
    yield* found(both, (names) => `${id} is cut off from ${names}.`);
    yield* found(unheard, (names) => `${id} hears nothing from ${names}. The other way works.`);
    yield* found(deaf, (names) => `${names} ${hear} nothing from ${id}. The other way works.`);
  }
}

/** Whether an injected fault drops the messages in this direction. */
function isDropped(from: Running, to: Running): boolean {
  const [sender, receiver] = [from, to].map(({ report }) => report.conditions?.injected);
  return Boolean(sender?.dropTo.includes(to.id) || receiver?.dropFrom.includes(from.id));
}

function isDeaf(node: Running, to: Running): boolean {
  return isDropped(to, node) || (heardAgoMs(node, to.id) ?? 0) > SILENT_MS;
}
