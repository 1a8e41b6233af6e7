// Readiness, ok-to-stop and the fault-tolerance report must agree on any layout.
//
// The report gives the share of keys, from 0 to 1, that each level serves `now` and
// `afterNodeLoss`. ok-to-stop answers `yes`, `not-now` (waiting may help) or `never`. `zones` has
// one letter per node: in `aab`, n1 and n2 are in zone a. `cutFrom` and `withConditions` edit a
// node's report.
import fc from 'fast-check';
import { beforeAll, expect, test } from 'vitest';
import {
  buildPlacement,
  listResponding,
  type ClusterStatus,
} from '../../../cli/admin/cluster-status.js';
import { reaches } from '../../../cli/admin/peers.js';
import { Readiness } from '../../../cli/commands/serve/readiness.js';
import { checkStop } from '../../../cli/admin/tolerance/stop-check.js';
import { reportLiveTolerance } from '../../../cli/admin/tolerance/availability.js';
import { isCutOff } from '../../../src/core/cluster/fault-tolerance.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import {
  cutFrom,
  NO_REQUIRED_LEVEL,
  buildStatus,
  sampleRealStatus,
  withConditions,
  withNodesDown,
} from './statuses.js';

const RUNS = { seed: 75, numRuns: 120 };

beforeAll(sampleRealStatus);

/** A layout in which each node is fine or affected, by a stop or by a network partition. */
const scenario = fc
  .record({
    nodes: fc.array(
      fc.tuple(fc.constantFrom('a', 'a', 'b', 'c', 'd'), fc.constantFrom(false, false, true)),
      { minLength: 1, maxLength: 9 },
    ),
    replicas: fc.constantFrom(1, 2, 3, 3, 3, 4, 5, 6),
  })
  .map(({ nodes, replicas }) => ({
    zones: nodes.map(([zone]) => zone).join(''),
    replicas,
    affected: nodes.flatMap(([, isAffected], at) => (isAffected ? `n${at + 1}` : [])),
  }));

/** Returns the ids of the nodes whose readiness probe would succeed. */
function findReady(status: ClusterStatus): string[] {
  const placement = buildPlacement(status);
  const ready = listResponding(status).filter((node) => {
    const unreached = idsOf(status.nodes).filter((id) => id !== node.id && !reaches(node, id));
    const edit = withConditions({ cutOff: isCutOff(placement, node.id, unreached) });
    return (
      new Readiness().findUnreadyReason({ ...node.report, ...edit(node.report) }) === undefined
    );
  });
  return idsOf(ready);
}

/**
 * `quorum` is the share of keys that are available at QUORUM. `hasRegion` says whether some zone
 * serves all keys at LOCAL_QUORUM, and has enough replicas to tolerate a failure when healthy.
 */
function readReport(status: ClusterStatus) {
  const rows = reportLiveTolerance(status);
  const healthy = reportLiveTolerance(
    buildStatus(status.nodes.map(({ zone }) => zone).join(''), status.cluster.replicationFactor),
  );
  return {
    quorum: rows.find(({ level }) => level === 'QUORUM')?.now ?? Number.NaN,
    hasRegion: rows.some(
      (row, at) =>
        row.level === 'LOCAL_QUORUM' && row.now === 1 && healthy[at]?.afterNodeLoss === 1,
    ),
  };
}

test('ok-to-stop says yes exactly if the report stays at 100 %, and every survivor is then ready', () => {
  const answers = new Set<string>();
  fc.assert(
    fc.property(scenario, ({ zones, replicas, affected }) => {
      fc.pre(affected.length > 0);
      const before = buildStatus(zones, replicas);
      const after = withNodesDown(before, affected);
      const { answer } = checkStop(before, affected, {
        ...NO_REQUIRED_LEVEL,
        consistency: 'QUORUM',
      });
      const { quorum, hasRegion } = readReport(after);
      answers.add(answer);
      expect(answer === 'yes').toBe(quorum === 1);
      // The survivors are ready if they serve half of the keys, or some keys as a majority of the
      // members.
      const isMajorityLeft = 2 * affected.length < zones.length;
      if (quorum >= 0.5 || (quorum > 0 && isMajorityLeft))
        expect(findReady(after)).toEqual(idsOf(listResponding(after)));
      if (quorum === 0 && !hasRegion) expect(findReady(after)).toEqual([]);
    }),
    { ...RUNS, examples: [[{ zones: 'aabc', replicas: 3, affected: ['n1', 'n2'] }]] },
  );
  // Both answers have occurred. `not-now` cannot, because all nodes are healthy before the stop.
  expect(answers).toEqual(new Set(['yes', 'never']));
});

test('in a network partition, the report shows the better side, and that side is ready', () => {
  fc.assert(
    fc.property(scenario, ({ zones, replicas, affected }) => {
      const whole = buildStatus(zones, replicas);
      const rest = idsOf(whole.nodes).filter((id) => !affected.includes(id));
      const cuts = affected.map((id) => [id, cutFrom(...rest)] as const);
      const backCuts = rest.map((id) => [id, cutFrom(...affected)] as const);
      const split = buildStatus(zones, replicas, Object.fromEntries([...cuts, ...backCuts]));
      const ofAffected = readReport(withNodesDown(whole, rest)).quorum;
      const ofRest = readReport(withNodesDown(whole, affected)).quorum;
      const { quorum } = readReport(split);
      expect(quorum).toBe(Math.max(ofAffected, ofRest));
      if (quorum > 0)
        expect(findReady(split)).toEqual(
          expect.arrayContaining(quorum === ofRest ? rest : affected),
        );
    }),
    { ...RUNS, examples: [[{ zones: 'aaaaabc', replicas: 3, affected: ['n6', 'n7'] }]] },
  );
});
