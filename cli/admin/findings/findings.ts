// Derives findings (problems, each with advice) from the status of all nodes, for `kvctl doctor`
// and the web console. Each rule is a `check…` function that yields the findings of one kind. This
// file holds the rules about single nodes, and merges their results with those of the other rule
// files in this folder.
//
// In a finding, `trouble` is the problem's code, `fails` tells a failure from a warning, and
// `because` names the node whose failure caused it. A node's `report` is its current status, and
// `before` is the one taken shortly before.

import { NO_ADDRESS } from '../../../src/core/members/addresses.js';
import { majority } from '../../../src/core/quorums/consistency.js';
import { formatMissingFolderAdvice } from '../../../src/core/rebuild-advice.js';
import { INODES_ADVICE, NO_INODES_REASON } from '../../../src/io/observations.js';
import { formatCount, formatDuration, formatItems, joinNames } from '../../output/format.js';
import { checkClock } from './clock-findings.js';
import { findLayoutMistakes } from './layout-risks.js';
import { checkLinks } from './link-findings.js';
import { checkLoad } from './load-findings.js';
import { checkLoopback, suggestLoopbackCause } from './loopback-findings.js';
import { checkPartitionSizes } from './partition-findings.js';
import { checkSettings } from './setting-findings.js';
import { checkTombstoneGc } from './tombstone-findings.js';
import {
  listReplicaIdSets,
  listResponding,
  type ClusterStatus,
  type RespondingMember,
  type ObservedMember,
} from '../cluster-status.js';
import { listNodesInContactWith, type Finding } from '../verdict.js';
import {
  checkStaleCopies,
  isStaleCopy,
  appendRescueAdvice,
  splitReason,
} from '../recovery-advice.js';
import { explainRejection } from '../upgrade-view.js';
import { reaches } from '../peers.js';

/** Two replicas are reported if anti-entropy has not found or made them equal for this long. */
const MAX_UNREPAIRED_MS = 10 * 60_000;
/** Mixed releases are reported once every node has been up for this long. */
const UNFINISHED_UPGRADE_MS = 60 * 60_000;

/**
 * Returns all findings. Failures come before warnings, and each cause is followed by its
 * consequences.
 */
export function collectFindings(status: ClusterStatus): Finding[] {
  const nodeRules = [checkState, checkClock, checkHints, checkReplicaSync, checkCertificates];
  const linkFindings = [...checkLinks(status)];
  // A stale copy is a process that runs on an old data folder of a member, and that the cluster
  // refuses. Its member list has the placeholder `NO_ADDRESS` in place of the other members'
  // addresses. If only stale copies respond, kvctl has never called those members, so it must not
  // report them as down.
  const hidesAddresses =
    listResponding(status).length > 0 && listResponding(status).every(isStaleCopy);
  const unreachable = status.nodes.filter(
    (node) => !node.report && !(hidesAddresses && node.address === NO_ADDRESS),
  );
  const all = [
    ...checkStaleCopies(status),
    ...listResponding(status).flatMap((node) => [...checkLoopback(node)]),
    ...unreachable.map((node) => diagnoseUnreachable(node, status)),
    ...linkFindings,
    ...listResponding(status).flatMap((node) =>
      nodeRules.flatMap((rule) => [...rule(node, status, linkFindings)]),
    ),
    ...checkReleases(status),
    ...findLayoutMistakes(status),
    ...checkPartitionSizes(status),
    ...checkMemberChange(status),
    ...checkSettings(status),
    ...checkLoad(status),
  ];
  all.push(...checkTombstoneGc(status, all));
  // Remove duplicates: several nodes can report the same certificate, and both replicas of a pair
  // report the same difference.
  const unique = [...new Map(all.map((each) => [each.sentence, each])).values()];
  // Put failures first, and follow each root cause with the findings that blame its node.
  const causes = unique.filter(({ because }) => because === undefined);
  const ordered = causes
    .sort((a, b) => Number(b.fails === true) - Number(a.fails === true))
    .flatMap((cause) => [cause, ...unique.filter(({ because }) => because === cause.node)]);
  // A consequence is listed once, even if its `because` node has several root causes.
  return [...new Set(ordered)];
}

/** Builds the finding for a member that sent no status, naming the most likely cause. */
function diagnoseUnreachable(
  { id, address, reason = '', failure }: ObservedMember,
  status: ClusterStatus,
): Finding {
  const buildFinding = (trouble: string, sentence: string, advice: string): Finding => ({
    trouble,
    node: id,
    fails: true,
    sentence,
    advice,
  });
  const connectedPeers = listNodesInContactWith(status, id);
  if (failure === 'other-node') {
    return buildFinding(
      'wrong-address',
      `${reason}, not ${id}.`,
      `Check DNS, the member list, and that ${id} has the cluster's --cells and --key-groups settings: its log names any difference. If ${id} lost its data folder and started a new cluster, see cluster/docs/recovery.md.`,
    );
  }
  if (failure?.code === 'INCOMPATIBLE')
    return buildFinding('mixed-releases', `${id} cannot be examined: ${reason}.`, failure.advice);
  if (failure?.code === 'UNAUTHENTICATED') {
    return buildFinding(
      'identity-refused',
      `${id} and kvctl do not accept each other's identity: ${reason}.`,
      `Run kvctl cert check. If the certificate of ${id} has expired or is from another CA, give it a file from kvctl cert renew.`,
    );
  }
  const isConnectionRefused = reason.includes('connection refused');
  // The node may be running, but listen only on a loopback address.
  const adviceIfRunning = isConnectionRefused
    ? suggestLoopbackCause(findDialedAddress(status, id) ?? address)
    : undefined;
  if (address === NO_ADDRESS && connectedPeers.length === 0) {
    return buildFinding(
      'wrong-address',
      `${id} cannot be found (${reason}).`,
      `${adviceIfRunning ? `${adviceIfRunning} Otherwise, if` : 'If'} ${id} belongs to this cluster, start it, and list its address in --members.`,
    );
  }
  if (connectedPeers.length > 0) {
    return buildFinding(
      'no-connections',
      `${id} accepts no new connections, but is still connected to ${joinNames(connectedPeers)} (${reason}).`,
      'If its log says that too many files are open, raise LimitNOFILE. Otherwise, check its disk and the network path to it.',
    );
  }
  if (isConnectionRefused) {
    return buildFinding(
      'node-down',
      `${id} is not running${adviceIfRunning ? ', or listens elsewhere' : ''}: ${address} refuses connections.`,
      appendRescueAdvice(
        `${adviceIfRunning ? `${adviceIfRunning} Otherwise, start` : 'Start'} it. Its log says why it stopped.`,
        status,
      ),
    );
  }
  return buildFinding(
    'node-hangs',
    `${id} is not responding (${reason}).`,
    appendRescueAdvice(
      'Look for a machine that is off, paused, swapping or disconnected from the network.',
      status,
    ),
  );
}

/**
 * Returns the address at which other nodes try to connect to a member. The member list of a new
 * cluster may not have that address yet.
 */
function findDialedAddress(status: ClusterStatus, id: string): string | undefined {
  return listResponding(status)
    .flatMap(({ report }) => report.peers)
    .find(({ nodeId }) => nodeId === id)?.address;
}

/** Returns `nodeId` if that member is unreachable, for use as the `because` of a finding. */
function idIfUnreachable(status: ClusterStatus, nodeId: string): string | undefined {
  return status.nodes.find((node) => node.id === nodeId && !node.report)?.id;
}

/**
 * Returns an unreachable member that keeps node `id` from being rebuilt, if there is one. A rebuild
 * must copy from at least one member of every write quorum. With 3 replicas, one unreachable member
 * prevents that. With 5 replicas, two do.
 */
function findMissingRebuildSource(id: string, status: ClusterStatus): string | undefined {
  for (const ids of listReplicaIdSets(status).filter((each) => each.includes(id))) {
    const unreachable = ids.filter((other) => idIfUnreachable(status, other));
    if (unreachable.length >= Math.max(majority(ids.length) - 1, 1)) return unreachable[0];
  }
  return undefined;
}

function hasRefusedLink({ peers }: RespondingMember['report']): boolean {
  return peers.some((peer) => peer.state === 'refused');
}

/**
 * Reports a node that is not serving, such as one that is `waiting` (it does not know yet whether
 * it has lost writes) or `refilling` (being rebuilt). A node quarantined for its clock and a stale
 * copy are covered by other rules.
 */
function* checkState(node: RespondingMember, status: ClusterStatus): Iterable<Finding> {
  const { id, report } = node;
  const { reason } = report;
  const { what: explanation, step: nextStep } = splitReason(reason);
  const failure = { node: id, fails: true };
  if (['serving', 'quarantined', 'removed'].includes(report.state) || isStaleCopy(node)) return;
  // Blame an unreachable member only if nothing else explains why this node is not serving.
  const hasOtherExplanation =
    report.state === 'stopping' || report.memberChange?.change || hasRefusedLink(report);
  const missingSourceId = hasOtherExplanation ? undefined : findMissingRebuildSource(id, status);
  const isRebuildingWithCorruption =
    report.state === 'refilling' &&
    listResponding(status).some((each) => each.report.repair.corruptKeys > 0);
  // Set if other members reject the node because its release is too old.
  const rejection = explainRejection(node, status.nodes);
  if (report.conditions.folderGone) {
    yield {
      ...failure,
      trouble: 'folder-gone',
      sentence: `${id} cannot store writes: ${reason}.`,
      advice: `${formatMissingFolderAdvice(id)}.`,
    };
  } else if (report.state === 'read-only') {
    yield {
      ...failure,
      trouble: 'disk-full',
      sentence: `The disk of ${id} is not accepting writes: ${reason}.`,
      advice: reason.startsWith(NO_INODES_REASON)
        ? `${INODES_ADVICE} The node recovers by itself.`
        : 'Delete keys, free space, or check the disk. The node recovers by itself, and frees the space of expired values within minutes.',
    };
  } else if (rejection) {
    yield { ...failure, trouble: 'not-serving', ...rejection };
  } else if (missingSourceId === undefined) {
    yield {
      ...failure,
      trouble: 'not-serving',
      sentence: `${id} is ${report.state}: ${explanation}.`,
      advice:
        nextStep ??
        (isRebuildingWithCorruption
          ? 'Deal with the damaged records first.'
          : 'Wait, and follow it with kvctl events --follow.'),
    };
  } else {
    yield {
      ...failure,
      trouble: 'rebuild-stuck',
      because: missingSourceId,
      sentence: `${id} cannot serve until ${missingSourceId} is running: ${explanation}.`,
      // A waiting node's own advice takes precedence: if the node used to have data, the operator
      // should check its volume before starting its peers.
      advice:
        report.state === 'waiting' && nextStep
          ? nextStep
          : `Start ${missingSourceId}. ${nextStep ?? ''}`.trim(),
    };
  }
}

/**
 * Reports pending hints that have grown since the node's previous status. `hints.owed` counts, for
 * each target node, the keys whose writes it has missed.
 */
function* checkHints(
  node: RespondingMember,
  status: ClusterStatus,
  linkFindings: readonly Finding[],
): Iterable<Finding> {
  const { id, report, before } = node;
  // During a membership change, replicas that are still being filled are expected to have pending
  // hints.
  if (before === undefined || report.memberChange?.change) return;
  for (const { target, keys } of report.hints.owed) {
    const addedKeys = keys - (before.hints.owed.find((one) => one.target === target)?.keys ?? 0);
    if (addedKeys <= 0) continue;
    const cut = linkFindings.find(
      (link) => link.trouble === 'link-cut' && [id, target].includes(link.node),
    );
    // Blame the target if it is down, or else the network cut that separates the two nodes.
    const because =
      idIfUnreachable(status, target) ?? (reaches(node, target) ? undefined : cut?.node);
    yield {
      trouble: 'hints-growing',
      node: id,
      because,
      sentence: `${id} has ${formatItems(keys, 'pending hint')} for ${target}, ${formatCount(addedKeys)} more than a moment ago.`,
      advice: because
        ? 'They will be delivered when that node is reachable again.'
        : `Check the connection to ${target} and its disk.`,
    };
  }
}

/** Reports corrupt records, and pairs of replicas that have not been in sync for a long time. */
function* checkReplicaSync(
  { id, report }: RespondingMember,
  status: ClusterStatus,
): Iterable<Finding> {
  const common = {
    trouble: 'replicas-differ',
    node: id,
    advice: 'Run kvctl verify, then kvctl repair.',
  };
  const { corruptKeys } = report.repair;
  if (corruptKeys > 0)
    yield {
      ...common,
      sentence: `${id} cannot read ${formatItems(corruptKeys, 'record')}.`,
      advice: `Start all replicas, and wait for the repair. Only if the records are still damaged after that, discard them with kvctl repair --node ${id} --accept-loss.`,
    };
  for (const { nodeId, repairedAgoMs } of report.load.peers) {
    if (repairedAgoMs <= MAX_UNREPAIRED_MS || report.memberChange?.change) continue;
    const pairText = [id, nodeId].sort().join(' and ');
    // Round down to minutes, so that both replicas produce the same sentence.
    const time = formatDuration(repairedAgoMs - (repairedAgoMs % 60_000));
    yield {
      ...common,
      because: idIfUnreachable(status, nodeId),
      sentence: `${pairText} have not been confirmed in sync for ${time}.`,
    };
  }
}

/**
 * Reports an identity file (key and certificate) that the node cannot reload, with the error in
 * `identity.stale`, and certificates in the last fifth of their lifetime (`soon`).
 */
function* checkCertificates(
  { id, report: { identity } }: RespondingMember,
  status: ClusterStatus,
): Iterable<Finding> {
  if (identity?.stale) {
    yield {
      trouble: 'identity-stale',
      node: id,
      sentence: `${id} cannot load its identity file: ${identity.stale}.`,
      advice: 'Replace the file before the node is restarted.',
    };
  }
  for (const { name, endsAtMs, soon } of identity?.certificates ?? []) {
    if (!soon) continue;
    const leftMs = endsAtMs - status.cluster.wallMs;
    const when = leftMs > 0 ? `expires in ${formatDuration(leftMs)}` : 'has expired';
    yield {
      trouble: 'certificate-ends',
      node: id,
      fails: leftMs <= 0,
      sentence: `The certificate of ${name} ${when}.`,
      advice: 'Run kvctl cert renew.',
    };
  }
}

/**
 * Reports an unfinished upgrade: releases differ, and no node has been restarted for a long time.
 */
function* checkReleases(status: ClusterStatus): Iterable<Finding> {
  const reports = listResponding(status).map(({ report }) => report);
  const differingReport = reports.find(({ release }) => release !== reports[0]?.release);
  if (
    differingReport === undefined ||
    reports.some(({ uptimeMs }) => uptimeMs < UNFINISHED_UPGRADE_MS)
  )
    return;
  yield {
    trouble: 'mixed-releases',
    node: differingReport.nodeId,
    sentence: `${reports.map(({ nodeId, release }) => `${nodeId} runs ${release}`).join(', ')}.`,
    advice: 'Finish the upgrade.',
  };
}

function* checkMemberChange(status: ClusterStatus): Iterable<Finding> {
  const node = listResponding(status).find(({ report }) => report.memberChange?.change);
  if (node === undefined) return;
  // `obstacle` is the reason why the change is waiting for that node, or empty.
  const awaited = status.nodes.filter(
    (each) => !each.report || each.report?.memberChange?.obstacle,
  );
  const names = joinNames(awaited.map(({ id }) => id)) || 'the joining or leaving nodes';
  yield {
    trouble: 'member-change',
    node: node.id,
    sentence: `A membership change is in progress: ${node.report.memberChange?.change}. It is waiting for ${names}.`,
    advice: 'Run kvctl cluster changes.',
  };
}
