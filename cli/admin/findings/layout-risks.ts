import {
  membersIn,
  reportTolerance,
  zonesOf,
  type Tolerance,
} from '../../../src/core/cluster/fault-tolerance.js';
import type { Placement } from '../../../src/core/cluster/placement.js';
import type { Consistency } from '../../../src/core/quorums/consistency.js';
import { placementOf, running, type Look } from '../look.js';
import { isLocalCluster } from './setting-findings.js';
import type { Finding } from '../verdict.js';
import { formatItems, formatNames } from '../../output/format.js';
import { formatShare } from '../tolerance/tolerance-view.js';

/** A figure of the report that should be 100 %. */
interface Goal {
  readonly level: Consistency;
  readonly field: 'now' | 'afterNodeLoss' | 'afterZoneLoss';
}

/** A goal that a layout misses even while all its nodes are healthy. */
interface Risk extends Pick<Finding, 'sentence' | 'advice'> {
  readonly trouble: (typeof TROUBLES)[number];
  readonly goal: Goal;
  /** `mistake`: probably not intended. `trade-off`: worth knowing. `usual`: not worth a line. */
  readonly kind: 'mistake' | 'trade-off' | 'usual';
}

const TROUBLES = ['few-replicas', 'zone-loss', 'zone-lacks-keys', 'few-local-replicas'] as const;

const SURVIVES_NODE: Goal = { level: 'QUORUM', field: 'afterNodeLoss' };
const SURVIVES_ZONE: Goal = { level: 'QUORUM', field: 'afterZoneLoss' };
const ZONES_HAVE_ALL_KEYS: Goal = { level: 'LOCAL_ONE', field: 'now' };

/** The findings of `doctor` about the layout. They concern no single node. */
export function findLayoutMistakes(look: Look): Finding[] {
  return findRisks(placementOf(look), levelsInUse(look))
    .filter(({ kind }) => kind === 'mistake')
    .map(({ trouble, sentence, advice }) => ({ trouble, node: '', sentence, advice }));
}

export function isAboutLayout(finding: Finding): boolean {
  return TROUBLES.some((trouble) => trouble === finding.trouble);
}

/** The limits of a layout that is probably intended. */
export function describeTradeOffs(look: Look): string[] {
  return findRisks(placementOf(look), levelsInUse(look))
    .filter(({ kind }) => kind === 'trade-off')
    .map(({ sentence }) => sentence);
}

/** Warns of probable mistakes in the planned layout, and of whatever it makes worse. */
export function warnOfLayout(look: Look, planned: Placement): string[] {
  const [before, after] = [reportTolerance(placementOf(look)), reportTolerance(planned)];
  // Two regions have accepted this risk already, so it matters only if it grows.
  const accepted = findRisks(placementOf(look), levelsInUse(look)).find(
    ({ trouble, kind }) => trouble === 'zone-loss' && kind === 'trade-off',
  );
  return findRisks(planned, levelsInUse(look))
    .filter(
      ({ kind, goal }) =>
        (kind === 'mistake' && goal !== accepted?.goal) ||
        worstShare(after, goal) < worstShare(before, goal),
    )
    .map(({ sentence, advice }) => `${sentence} ${advice}`);
}

function findRisks(placement: Placement, inUse: ReadonlySet<string>): Risk[] {
  const { members, replicas } = placement;
  const report = reportTolerance(placement);
  const zones = zonesOf(members);
  const misses = (goal: Goal): boolean => worstShare(report, goal) < 1;
  const failingKeys = (goal: Goal): string => {
    const share = worstShare(report, goal);
    return share === 0 ? 'all keys' : `up to ${formatShare(1 - share)} of the keys`;
  };

  // With too few replicas the other goals are out of reach, and would only repeat this one.
  if (misses(SURVIVES_NODE)) {
    return [
      {
        trouble: 'few-replicas',
        goal: SURVIVES_NODE,
        kind: members.length > 1 ? 'mistake' : 'usual',
        sentence: `If one node is down, QUORUM fails for ${failingKeys(SURVIVES_NODE)}: each key has only ${formatItems(replicas, 'replica')}.`,
        advice:
          members.length < 3
            ? 'To tolerate that, use 3 nodes and a replication factor of 3.'
            : 'To tolerate that, run `kvctl cluster replication 3`.',
      },
    ];
  }

  const hasRegions = !misses({ level: 'LOCAL_QUORUM', field: 'afterNodeLoss' });
  const zoneLoss: Risk = {
    trouble: 'zone-loss',
    goal: SURVIVES_ZONE,
    kind: zones.length === 1 ? 'usual' : hasRegions ? 'trade-off' : 'mistake',
    sentence: `If one zone is down, QUORUM fails for ${failingKeys(SURVIVES_ZONE)}: that zone holds at least half of their replicas.`,
    advice:
      zones.length < 3
        ? `To tolerate that, use three zones; there ${zones.length === 1 ? 'is' : 'are'} only ${formatNames(zones)}. \`kvctl cluster zone NODE ZONE\` moves a node.`
        : 'To tolerate that, use zones of equal size and an odd replication factor.',
  };

  // A zone with a single node, beside zones with several, is probably a typing error.
  const hasStrayZone = zones.filter((zone) => membersIn(zone, members).length === 1).length === 1;
  const usesLocal = inUse.has('LOCAL_ONE') || inUse.has('LOCAL_QUORUM');
  const missingKeys: Risk = {
    trouble: 'zone-lacks-keys',
    goal: ZONES_HAVE_ALL_KEYS,
    kind: usesLocal || hasStrayZone ? 'mistake' : 'trade-off',
    sentence: `LOCAL_ONE and LOCAL_QUORUM fail for ${failingKeys(ZONES_HAVE_ALL_KEYS)} even with all nodes up: ${replicas} replicas cannot cover the ${zones.length} zones ${formatNames(zones)}.`,
    advice:
      'Check the zone names: `kvctl cluster zone NODE ZONE` moves a node. The LOCAL levels need a replica in every zone.',
  };

  const level = inUse.has('LOCAL_ONE') && !inUse.has('LOCAL_QUORUM') ? 'LOCAL_ONE' : 'LOCAL_QUORUM';
  const goal: Goal = { level, field: 'afterNodeLoss' };
  const localNodeLoss: Risk = {
    trouble: 'few-local-replicas',
    goal,
    kind: usesLocal ? 'mistake' : 'usual',
    sentence: `If one node is down, ${level} fails in its zone for ${failingKeys(goal)}.`,
    advice: 'To tolerate that, give each zone 3 nodes and 3 replicas, or use ONE or QUORUM.',
  };
  const risks = [zoneLoss, misses(ZONES_HAVE_ALL_KEYS) ? missingKeys : localNodeLoss];
  return risks.filter((risk) => misses(risk.goal));
}

function worstShare(report: readonly Tolerance[], { level, field }: Goal): number {
  return Math.min(...report.filter((row) => row.level === level).map((row) => row[field]));
}

/** The levels of requests since the nodes started. Those on the local cluster are experiments. */
function levelsInUse(look: Look): Set<string> {
  if (isLocalCluster(look)) return new Set();
  const durations = running(look).flatMap(({ report }) => report.load?.durations ?? []);
  return new Set(durations.map(({ level }) => level));
}
