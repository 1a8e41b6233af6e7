// Detects weaknesses in a cluster's layout, which is its nodes, zones and replication factor. The
// checks read the fault-tolerance report, which gives the share of keys available at each
// consistency level, now and after losing a node or zone. `doctor`, `cluster status` and the
// preview of a membership change show the results.

import {
  filterByZone,
  reportTolerance,
  listZones,
  type Tolerance,
} from '../../../src/core/cluster/fault-tolerance.js';
import type { Placement } from '../../../src/core/cluster/placement.js';
import type { Consistency } from '../../../src/core/quorums/consistency.js';
import { buildPlacement, listResponding, type ClusterStatus } from '../cluster-status.js';
import { checkCells } from './cell-findings.js';
import { isLocalCluster } from './setting-findings.js';
import type { Finding } from '../verdict.js';
import { formatItems, joinNames } from '../../output/format.js';
import { formatShare } from '../tolerance/tolerance-view.js';

/**
 * A figure of the fault-tolerance report that should be 100%. For example, `QUORUM` with
 * `afterNodeLoss` means that all keys stay available at QUORUM if any one node fails.
 */
interface Goal {
  readonly level: Consistency;
  readonly field: 'now' | 'afterNodeLoss' | 'afterZoneLoss';
}

/** A goal that a layout misses even while all its nodes are healthy. */
interface Risk extends Pick<Finding, 'sentence' | 'advice'> {
  /** The problem's code in the output. */
  readonly trouble: (typeof LAYOUT_PROBLEMS)[number];
  readonly goal: Goal;
  /**
   * How the risk is reported:
   * - `mistake`: probably unintended, so `doctor` reports it as a problem;
   * - `trade-off`: probably intended, so `doctor` only prints a note;
   * - `usual`: normal for such a layout, and mentioned only if a change makes it worse.
   */
  readonly kind: 'mistake' | 'trade-off' | 'usual';
}

const LAYOUT_PROBLEMS = [
  'few-replicas',
  'zone-loss',
  'zone-lacks-keys',
  'few-local-replicas',
  'cell-not-whole',
  'partition-uneven',
] as const;

const SURVIVES_NODE: Goal = { level: 'QUORUM', field: 'afterNodeLoss' };
const SURVIVES_ZONE: Goal = { level: 'QUORUM', field: 'afterZoneLoss' };
const ZONES_HAVE_ALL_KEYS: Goal = { level: 'LOCAL_ONE', field: 'now' };

/** The findings of `doctor` about the layout. They concern no single node, so `node` is empty. */
export function findLayoutMistakes(status: ClusterStatus): Finding[] {
  const mistakes = findRisks(buildPlacement(status), findLevelsInUse(status))
    .filter(({ kind }) => kind === 'mistake')
    .map(({ trouble, sentence, advice }) => ({ trouble, node: '', sentence, advice }));
  return [...mistakes, ...checkCells(status)];
}

export function isAboutLayout(finding: Finding): boolean {
  return LAYOUT_PROBLEMS.some((trouble) => trouble === finding.trouble);
}

/** Describes the limitations of the layout that are probably intended. */
export function describeTradeOffs(status: ClusterStatus): string[] {
  return findRisks(buildPlacement(status), findLevelsInUse(status))
    .filter(({ kind }) => kind === 'trade-off')
    .map(({ sentence }) => sentence);
}

/**
 * Warns of probable mistakes in the planned layout, and of each goal that the change makes worse.
 */
export function listLayoutWarnings(status: ClusterStatus, planned: Placement): string[] {
  const [before, after] = [reportTolerance(buildPlacement(status)), reportTolerance(planned)];
  // A cluster of two regions (self-sufficient zones) cannot keep QUORUM if it loses one, and its
  // operator has accepted that. Warn about that risk only if the change increases it.
  const acceptedZoneRisk = findRisks(buildPlacement(status), findLevelsInUse(status)).find(
    ({ trouble, kind }) => trouble === 'zone-loss' && kind === 'trade-off',
  );
  return findRisks(planned, findLevelsInUse(status))
    .filter(({ kind, goal }) => {
      const isUnacceptedMistake = kind === 'mistake' && goal !== acceptedZoneRisk?.goal;
      const getsWorse = minAvailableShare(after, goal) < minAvailableShare(before, goal);
      return isUnacceptedMistake || getsWorse;
    })
    .map(({ sentence, advice }) => `${sentence} ${advice}`);
}

/** Returns the goals that this placement misses, each with an explanation and advice. */
function findRisks(placement: Placement, levelsInUse: ReadonlySet<string>): Risk[] {
  const { members, replicas } = placement;
  const report = reportTolerance(placement);
  const zones = listZones(members);
  const misses = (goal: Goal): boolean => minAvailableShare(report, goal) < 1;
  const describeFailingKeys = (goal: Goal): string => {
    const share = minAvailableShare(report, goal);
    return share === 0 ? 'all keys' : `up to ${formatShare(1 - share)} of the keys`;
  };

  // With too few replicas the other goals cannot be met either, so only this risk is reported.
  if (misses(SURVIVES_NODE)) {
    return [
      {
        trouble: 'few-replicas',
        goal: SURVIVES_NODE,
        kind: members.length > 1 ? 'mistake' : 'usual',
        sentence: `If one node is down, QUORUM fails for ${describeFailingKeys(SURVIVES_NODE)}: each key has only ${formatItems(replicas, 'replica')}.`,
        advice:
          members.length < 3
            ? 'To tolerate that, use 3 nodes and a replication factor of 3.'
            : 'To tolerate that, run `kvctl cluster replication 3`.',
      },
    ];
  }

  // Zones count as regions (self-sufficient sites) if each can still serve LOCAL_QUORUM after
  // losing a node.
  const hasRegions = !misses({ level: 'LOCAL_QUORUM', field: 'afterNodeLoss' });
  const zoneLoss: Risk = {
    trouble: 'zone-loss',
    goal: SURVIVES_ZONE,
    kind: zones.length === 1 ? 'usual' : hasRegions ? 'trade-off' : 'mistake',
    sentence: `If one zone is down, QUORUM fails for ${describeFailingKeys(SURVIVES_ZONE)}: that zone holds at least half of their replicas.`,
    advice:
      zones.length < 3
        ? `To tolerate that, use three zones; there ${zones.length === 1 ? 'is' : 'are'} only ${joinNames(zones)}. \`kvctl cluster zone NODE ZONE\` moves a node.`
        : 'To tolerate that, use zones of equal size and an odd replication factor.',
  };

  // If exactly one zone has a single node, that node's zone name is probably a typing error.
  const singleNodeZones = zones.filter((zone) => filterByZone(zone, members).length === 1);
  const hasStrayZone = singleNodeZones.length === 1;
  const usesLocal = levelsInUse.has('LOCAL_ONE') || levelsInUse.has('LOCAL_QUORUM');
  const missingKeys: Risk = {
    trouble: 'zone-lacks-keys',
    goal: ZONES_HAVE_ALL_KEYS,
    kind: usesLocal || hasStrayZone ? 'mistake' : 'trade-off',
    sentence: `LOCAL_ONE and LOCAL_QUORUM fail for ${describeFailingKeys(ZONES_HAVE_ALL_KEYS)} even with all nodes up: ${replicas} replicas cannot cover the ${zones.length} zones ${joinNames(zones)}.`,
    advice:
      'Check the zone names: `kvctl cluster zone NODE ZONE` moves a node. The LOCAL levels need a replica in every zone.',
  };

  // Check LOCAL_QUORUM, unless LOCAL_ONE is the only local level that clients use.
  const level =
    levelsInUse.has('LOCAL_ONE') && !levelsInUse.has('LOCAL_QUORUM') ? 'LOCAL_ONE' : 'LOCAL_QUORUM';
  const goal: Goal = { level, field: 'afterNodeLoss' };
  const localNodeLoss: Risk = {
    trouble: 'few-local-replicas',
    goal,
    kind: usesLocal ? 'mistake' : 'usual',
    sentence: `If one node is down, ${level} fails in its zone for ${describeFailingKeys(goal)}.`,
    advice: 'To tolerate that, give each zone 3 nodes and 3 replicas, or use ONE or QUORUM.',
  };
  // If a zone lacks keys even with all nodes up, the effect of losing a node there adds nothing.
  const risks = [zoneLoss, misses(ZONES_HAVE_ALL_KEYS) ? missingKeys : localNodeLoss];
  return risks.filter((risk) => misses(risk.goal));
}

/** Returns the fraction of keys that meet the goal. For a local level, the worst zone counts. */
function minAvailableShare(report: readonly Tolerance[], { level, field }: Goal): number {
  return Math.min(...report.filter((row) => row.level === level).map((row) => row[field]));
}

/**
 * Returns the consistency levels requested since the nodes started. Requests to `kvctl dev cluster`
 * are experiments, and do not count.
 */
function findLevelsInUse(status: ClusterStatus): Set<string> {
  if (isLocalCluster(status)) return new Set();
  const durations = listResponding(status).flatMap(({ report }) => report.load.durations);
  return new Set(durations.map(({ level }) => level));
}
