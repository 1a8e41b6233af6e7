// Derives findings (problems, each with advice) from the status of all nodes, for `kvctl doctor`
// and the web console. Each rule is a function that yields the findings of one kind. This file
// holds the rules about single nodes, and merges their results with those of the other rule files
// in this folder.

import { NO_ADDRESS } from '../../../src/core/members/addresses.js';
import { majority } from '../../../src/core/quorums/consistency.js';
import { folderGoneAdvice } from '../../../src/core/rebuild-advice.js';
import { formatCount, formatDuration, formatItems, formatNames } from '../../output/format.js';
import { findLayoutMistakes } from './layout-risks.js';
import { linkFindings } from './link-findings.js';
import { loadFindings } from './load-findings.js';
import { settingFindings } from './setting-findings.js';
import { tombstoneFindings } from './tombstone-findings.js';
import { replicaSets, running, type Look, type Running, type SeenMember } from '../look.js';
import { witnessesOf, type Finding } from '../verdict.js';
import { copyFindings, isCopy, orRescue, splitReason } from '../next-step.js';
import { reaches } from '../peers.js';

/** A larger clock offset is reported. */
const CLOCK_OFF_MS = 100;
/** Two replicas are reported if anti-entropy has not found or made them equal for this long. */
const NOT_REPAIRED_MS = 10 * 60_000;
/** Mixed releases are reported once every node has been up for this long. */
const MIXED_MS = 60 * 60_000;

/**
 * Returns all findings. Failures come before warnings, and each cause is followed by its
 * consequences.
 */
export function findingsOf(look: Look): Finding[] {
  const rules = [state, clock, hints, differences, certificates];
  const links = [...linkFindings(look)];
  // A stale copy (a process on an old data folder of a member) withholds the members' addresses. If
  // only such copies respond, a member without an address may well be running.
  const hidesAddresses = running(look).length > 0 && running(look).every(isCopy);
  const silent = look.nodes.filter(
    (node) => isSilent(node, look) && !(hidesAddresses && node.address === NO_ADDRESS),
  );
  const all = [
    ...copyFindings(look),
    ...silent.map((node) => silence(node, look)),
    ...links,
    ...running(look).flatMap((node) => rules.flatMap((rule) => [...rule(node, look, links)])),
    ...releases(look),
    ...findLayoutMistakes(look),
    ...memberChange(look),
    ...settingFindings(look),
    ...loadFindings(look),
  ];
  all.push(...tombstoneFindings(look, all));
  // Several nodes can report the same certificate, and both replicas of a pair the same difference.
  const unique = [...new Map(all.map((each) => [each.sentence, each])).values()];
  const causes = unique.filter(({ because }) => because === undefined);
  const ordered = causes
    .sort((a, b) => Number(b.fails === true) - Number(a.fails === true))
    .flatMap((cause) => [cause, ...unique.filter(({ because }) => because === cause.node)]);
  return [...new Set(ordered)];
}

/**
 * Whether a member sent no status. A member that its peers reach, but this machine cannot, does not
 * count.
 */
function isSilent({ id, report, isOutOfReach }: SeenMember, look: Look): boolean {
  return !report && !(isOutOfReach && witnessesOf(look, id).length > 0);
}

/** Builds the finding for a member that sent no status, naming the most likely cause. */
function silence(
  { id, address, reason = '', failure, isOutOfReach }: SeenMember,
  look: Look,
): Finding {
  const found = (trouble: string, sentence: string, advice: string): Finding => ({
    trouble,
    node: id,
    fails: true,
    sentence,
    advice,
  });
  const witnesses = witnessesOf(look, id);
  if (failure === 'other-node') {
    return found(
      'wrong-address',
      `${reason}, not ${id}.`,
      `Correct DNS or the member list. If ${id} lost its folder and began a new cluster, see cluster/docs/recovery.md.`,
    );
  }
  if (failure?.code === 'UNAUTHENTICATED') {
    return found(
      'identity-refused',
      `${id} and kvctl do not accept each other's identity: ${reason}.`,
      `Run kvctl cert check. If the certificate of ${id} has ended or is of another CA, give it a file from kvctl cert renew.`,
    );
  }
  if (address === NO_ADDRESS && witnesses.length === 0) {
    return found(
      'wrong-address',
      `${id} cannot be found (${reason}).`,
      `If ${id} belongs to this cluster, start it, and name its address in --members.`,
    );
  }
  if (witnesses.length > 0) {
    return found(
      'no-connections',
      `${id} takes no new connections, but still works with ${formatNames(witnesses)} (${reason}).`,
      'If its log says that too many files are open, raise LimitNOFILE. Else check its disk, and the way to it.',
    );
  }
  if (!isOutOfReach && reason.includes('connection refused')) {
    return found(
      'node-down',
      `${id} does not run: ${address} refuses connections.`,
      orRescue('Start it. Its log says why it ended.', look),
    );
  }
  return found(
    'node-hangs',
    `${id} answers nobody (${reason}).`,
    orRescue('Look for a machine that is off, paused, swapping or cut from the network.', look),
  );
}

/** Returns `nodeId` if that member is unresponsive, for use as the `because` of a finding. */
function ifSilent(look: Look, nodeId: string): string | undefined {
  return look.nodes.find((node) => node.id === nodeId && isSilent(node, look))?.id;
}

/**
 * Finds an unresponsive member without which some partition has too few replicas to rebuild node
 * `id`.
 */
function missingSource(id: string, look: Look): string | undefined {
  for (const ids of replicaSets(look).filter((each) => each.includes(id))) {
    const silent = ids.filter((other) => ifSilent(look, other));
    if (silent.length >= Math.max(majority(ids.length) - 1, 1)) return silent[0];
  }
  return undefined;
}

function isRefused({ peers }: Running['report']): boolean {
  return peers.some((peer) => peer.state === 'refused');
}

/** Reports a node that is not serving. Quarantine and stale copies are covered by other rules. */
function* state(node: Running, look: Look): Iterable<Finding> {
  const { id, report } = node;
  const { reason } = report;
  const { what, step } = splitReason(reason);
  const failure = { node: id, fails: true };
  if (['serving', 'quarantined', 'removed'].includes(report.state) || isCopy(node)) return;
  const needed =
    report.state === 'stopping' || report.memberChange?.change || isRefused(report)
      ? undefined
      : missingSource(id, look);
  const meetsDamage =
    report.state === 'refilling' &&
    running(look).some((each) => each.report.repair.corruptKeys > 0);
  if (report.conditions?.folderGone) {
    yield {
      ...failure,
      trouble: 'folder-gone',
      sentence: `${id} stores no writes: ${reason}.`,
      advice: `${folderGoneAdvice(id)}.`,
    };
  } else if (report.state === 'read-only') {
    yield {
      ...failure,
      trouble: 'disk-full',
      sentence: `The disk of ${id} takes no writes: ${reason}.`,
      advice:
        'Delete keys, free space, or check the disk. The node recovers by itself, and frees the space of expired values within minutes.',
    };
  } else if (needed === undefined) {
    yield {
      ...failure,
      trouble: 'not-serving',
      sentence: `${id} is ${report.state}: ${what}.`,
      advice:
        step ??
        (meetsDamage
          ? 'Deal with the damaged records first.'
          : 'Wait, and follow it with kvctl events --follow.'),
    };
  } else {
    yield {
      ...failure,
      trouble: 'rebuild-stuck',
      because: needed,
      sentence: `${id} cannot serve before ${needed} runs: ${what}.`,
      // A waiting node gives its own advice: if it has had data, its volume comes before its peers.
      advice: report.state === 'waiting' && step ? step : `Start ${needed}. ${step ?? ''}`.trim(),
    };
  }
}

function* clock({ id, report }: Running): Iterable<Finding> {
  const fails = report.state === 'quarantined';
  const offMs = Math.abs(report.offsetMs);
  if (!fails && offMs <= CLOCK_OFF_MS) return;
  const off = `${formatDuration(offMs)} ${report.offsetMs > 0 ? 'ahead' : 'behind'}`;
  yield {
    trouble: 'clock-off',
    node: id,
    fails,
    sentence: `The clock of ${id} is ${off}.${fails ? ' It coordinates no writes.' : ''}`,
    advice: `Run chronyc tracking on ${id}.`,
  };
}

/** Reports pending hints that have grown since the node's previous status. */
function* hints(node: Running, look: Look, links: readonly Finding[]): Iterable<Finding> {
  const { id, report, before } = node;
  // During a membership change, replicas that are still being filled are expected to have pending
  // hints.
  if (before === undefined || report.memberChange?.change) return;
  for (const { target, keys } of report.hints.owed) {
    const more = keys - (before.hints.owed.find((one) => one.target === target)?.keys ?? 0);
    if (more <= 0) continue;
    const cut = links.find(
      (link) => link.trouble === 'link-cut' && [id, target].includes(link.node),
    );
    const because = ifSilent(look, target) ?? (reaches(node, target) ? undefined : cut?.node);
    yield {
      trouble: 'hints-growing',
      node: id,
      because,
      sentence: `${id} owes ${target} ${formatItems(keys, 'write')}, ${formatCount(more)} more than a moment ago.`,
      advice: because
        ? 'They are delivered when it can be reached again.'
        : `Look at the link and the disk of ${target}.`,
    };
  }
}

/** Reports corrupt records, and pairs of replicas that have not been in sync for a long time. */
function* differences({ id, report }: Running, look: Look): Iterable<Finding> {
  const about = {
    trouble: 'replicas-differ',
    node: id,
    advice: 'Run kvctl verify, then kvctl repair.',
  };
  const { corruptKeys } = report.repair;
  if (corruptKeys > 0)
    yield {
      ...about,
      sentence: `${id} cannot read ${formatItems(corruptKeys, 'record')}.`,
      advice: `Start all replicas, and wait for the repair. Only if the records stay damaged then, kvctl repair --node ${id} --accept-loss gives them up.`,
    };
  for (const { nodeId, repairedAgoMs } of report.load?.peers ?? []) {
    if (repairedAgoMs <= NOT_REPAIRED_MS || report.memberChange?.change) continue;
    const both = [id, nodeId].sort().join(' and ');
    const time = formatDuration(repairedAgoMs - (repairedAgoMs % 60_000));
    yield {
      ...about,
      because: ifSilent(look, nodeId),
      sentence: `${both} have not been found equal for ${time}.`,
    };
  }
}

function* certificates({ id, report: { identity } }: Running, look: Look): Iterable<Finding> {
  if (identity?.stale) {
    yield {
      trouble: 'identity-stale',
      node: id,
      sentence: `${id} cannot take its identity file: ${identity.stale}.`,
      advice: 'Replace the file before the node is restarted.',
    };
  }
  for (const { name, endsAtMs, soon } of identity?.certificates ?? []) {
    if (!soon) continue;
    const leftMs = endsAtMs - look.cluster.wallMs;
    const when = leftMs > 0 ? `ends in ${formatDuration(leftMs)}` : 'has ended';
    yield {
      trouble: 'certificate-ends',
      node: id,
      fails: leftMs <= 0,
      sentence: `The certificate of ${name} ${when}.`,
      advice: 'Run kvctl cert renew.',
    };
  }
}

/** Reports a stalled upgrade: releases differ, and no node has been restarted for a long time. */
function* releases(look: Look): Iterable<Finding> {
  const reports = running(look).map(({ report }) => report);
  const other = reports.find(({ release }) => release !== reports[0]?.release);
  if (other === undefined || reports.some(({ uptimeMs }) => uptimeMs < MIXED_MS)) return;
  yield {
    trouble: 'mixed-releases',
    node: other.nodeId,
    sentence: `${reports.map(({ nodeId, release }) => `${nodeId} runs ${release}`).join(', ')}.`,
    advice: 'Finish the upgrade.',
  };
}

function* memberChange(look: Look): Iterable<Finding> {
  const node = running(look).find(({ report }) => report.memberChange?.change);
  if (node === undefined) return;
  const awaited = look.nodes.filter(
    (each) => isSilent(each, look) || each.report?.memberChange?.obstacle,
  );
  const names = formatNames(awaited.map(({ id }) => id)) || 'the nodes that join or leave';
  yield {
    trouble: 'member-change',
    node: node.id,
    sentence: `Members are changing: ${node.report.memberChange?.change}. This waits for ${names}.`,
    advice: 'Run kvctl cluster changes.',
  };
}
