// The rules of `kvctl doctor` for configuration: dangerous flags, rate limits that reject calls,
// settings that a node ignores because the cluster has agreed on another value, and settings that
// differ between nodes. Each rule yields findings: problems with a code (`trouble`) and advice.

import {
  formatIgnoredSettingAdvice,
  describeIgnoredSetting,
} from '../../../src/node/ignored-settings.js';
import type { IgnoredSetting } from '../../../src/wire/messages/reports.js';
import { formatDuration, formatItems, joinNames } from '../../output/format.js';
import { listResponding, type ClusterStatus, type RespondingMember } from '../cluster-status.js';
import type { Finding } from '../verdict.js';

/**
 * Rate limit rejections are reported for this long. They come in bursts, which would often fall
 * outside the one second between the two statuses that `doctor` fetches.
 */
const RATE_LIMIT_WINDOW_MS = 60_000;

/**
 * Settings that must be equal on all nodes: the name, its field in the node's handshake response
 * (`welcome`), and the effect of a mismatch.
 */
const CLUSTER_WIDE_SETTINGS = [
  [
    'max-value-bytes',
    'maxValueBytes',
    'A large value is accepted or rejected, depending on the node.',
  ],
  [
    'max-drift-ms',
    'maxDriftMs',
    'The nodes disagree on which clocks and timestamps are too far off.',
  ],
] as const;

export function* checkSettings(status: ClusterStatus): Iterable<Finding> {
  const nodes = listResponding(status);
  for (const node of nodes) {
    yield* checkDangerousFlags(node, status);
    yield* checkRateLimits(node);
  }
  // Outdated settings are left to `describeOutdatedSettings`.
  yield* checkIgnoredSettings(status, (setting) => !isOutdated(setting));
  for (const [setting, field, effect] of CLUSTER_WIDE_SETTINGS) {
    const values = nodes.flatMap(({ id, welcome }) =>
      welcome ? { id, value: welcome[field] } : [],
    );
    const differing = values.find(({ value }) => value !== values[0]?.value);
    if (differing === undefined) continue;
    const valuesText = values.map(({ id, value }) => `${id} has ${value}`).join(', ');
    yield {
      trouble: 'settings-differ',
      node: differing.id,
      sentence: `${setting} differs: ${valuesText}. ${effect}`,
      advice: 'Give all nodes the same value, and restart those that change.',
    };
  }
}

/**
 * Describes settings that a membership change has made obsolete. They are notes rather than
 * findings, because the change was deliberate.
 */
export function describeOutdatedSettings(status: ClusterStatus): string[] {
  const outdated = checkIgnoredSettings(status, isOutdated);
  return outdated.map(({ sentence, advice }) => `${sentence} ${advice}`);
}

/** Whether the cluster was created with this setting, and a membership change has overridden it. */
function isOutdated(setting: IgnoredSetting): boolean {
  return setting.original;
}

/**
 * Returns one finding for each ignored setting that matches the filter, however many nodes have it.
 */
function checkIgnoredSettings(
  status: ClusterStatus,
  isWanted: (setting: IgnoredSetting) => boolean,
): Finding[] {
  const nodesByDescription = new Map<string, { node: string; others: string[]; advice: string }>();
  for (const { id, report } of listResponding(status)) {
    for (const setting of report.conditions.ignoredSettings.filter(isWanted)) {
      const text = describeIgnoredSetting(setting);
      const group = nodesByDescription.get(text);
      if (group) group.others.push(id);
      else
        nodesByDescription.set(text, {
          node: id,
          others: [],
          advice: formatIgnoredSettingAdvice(setting),
        });
    }
  }
  return Array.from(nodesByDescription, ([text, { node, others, advice }]) => ({
    trouble: 'setting-ignored',
    node,
    sentence: `On ${joinNames([node, ...others])}, ${text}.`,
    advice,
  }));
}

/**
 * Whether this is the cluster of `kvctl dev cluster`, which is meant for failure experiments and
 * always allows fault injection.
 */
export function isLocalCluster({ cluster, nodes }: ClusterStatus): boolean {
  return (
    cluster.clusterName === 'local' &&
    nodes.every(({ address }) => address.startsWith('127.0.0.1:'))
  );
}

function* checkDangerousFlags(
  { id, report: { conditions } }: RespondingMember,
  status: ClusterStatus,
): Iterable<Finding> {
  if (conditions.unsafeFaults && !isLocalCluster(status)) {
    yield {
      trouble: 'unsafe-faults',
      node: id,
      sentence: `${id} runs with --unsafe-faults, so callers can cut it off and change its clock.`,
      advice: 'Unless this cluster is for tests, restart it without that setting.',
    };
  }
}

function* checkRateLimits({ id, report, before }: RespondingMember): Iterable<Finding> {
  for (const { role, calls, agoMs } of report.conditions.limitedRoles) {
    if (agoMs > RATE_LIMIT_WINDOW_MS) continue;
    // `before` is the node's previous report. Only a rejection since then counts as failing now.
    const sincePreviousReportMs = report.uptimeMs - (before ?? report).uptimeMs;
    yield {
      trouble: 'rate-limited',
      node: id,
      fails: agoMs < sincePreviousReportMs,
      sentence: `The rate limit of role ${role} has refused ${formatItems(calls, 'call')} on ${id}, the last one ${formatDuration(agoMs)} ago.`,
      advice: `Raise it with kvctl role grant ${role} --per-second CALLS, or slow down the clients of that role.`,
    };
  }
}
