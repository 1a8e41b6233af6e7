// Connects a node's repair machinery to its operator API. It provides the handlers that verify and
// repair replicas on request, and builds the gossip, hint and anti-entropy sections of the node's
// status.

import { hashKey } from '../core/cluster/key-groups.js';
import { countPartitions } from '../core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../core/cluster/placement.js';
import { readVersion } from '../core/records/version.js';
import { readTransactionId } from '../core/transactions/decision.js';
import type { Clock } from '../io/ports/clock.js';
import type { PeerComparison } from '../maintenance/anti-entropy/anti-entropy.js';
import type { ExchangeResult } from '../maintenance/anti-entropy/exchange.js';
import type { Stage } from '../replica/stages/stage.js';
import type { Node } from './create-node.js';
import type { NodeRepairs } from '../wire/server/cluster-service.js';
import { explain } from '../wire/messages/explanation.js';
import type {
  GossipStatusReport,
  HintsReport,
  LocalStageReport,
  PeerRepairReport,
  RepairStatusReport,
  RepairRoundReport,
} from '../wire/messages/reports.js';
import { sum } from '../observe/histogram.js';

/** How long an operator's repair or verification keeps retrying busy nodes. */
const REPAIR_TIMEOUT_MS = 10 * 60_000;

/** Creates the handlers for operators' requests to compare replicas and repair differences. */
export function createRepairHandlers(node: Node, clock: Clock): NodeRepairs {
  const { nodeId } = node.buildWelcome();
  return {
    async verify({ limit, timeoutMs, signal, onProgress, onDifference }) {
      const startedMs = clock.monotonicMs();
      const report = await node.maintenance.verify({
        deadlineMs: startedMs + REPAIR_TIMEOUT_MS,
        maxKeys: limit,
        timeoutMs,
        signal,
        onProgress: ({ comparisons, done, candidates }) =>
          onProgress({
            partitions: PARTITIONS,
            // Scale the finished comparisons to a number of partitions. The `max` avoids dividing
            // by zero in a cluster of one node, which has nothing to compare.
            done: Math.floor((PARTITIONS * done) / Math.max(comparisons, 1)),
            // `candidates` counts the keys that seem to differ so far.
            differing: candidates,
          }),
      });
      for (const { key, partition, copies } of report.keys) {
        // `explain` describes each replica's copy of the key for the operator.
        const { replicas } = explain(hashKey(key, node.replica.keyGroups), copies, clock.wallMs());
        onDifference({ partition, key, replicas });
      }
      return {
        partitions: PARTITIONS,
        compared: report.partitionsCompared,
        differingPartitions: report.partitionsDiffering,
        differing: report.differing,
        uncompared: report.uncompared.map(({ nodeId: replica, reason }) => ({
          node: replica,
          reason,
        })),
        durationMs: roundToTenths(clock.monotonicMs() - startedMs),
      };
    },

    async repair({ signal, onProgress, onPeer }) {
      const results = await node.maintenance.antiEntropy.repair(
        clock.monotonicMs() + REPAIR_TIMEOUT_MS,
        (peer, progress) => onProgress({ peer, ...progress }),
        signal,
      );
      for (const { nodeId: peer, result } of results) onPeer(toPeerRepairReport(peer, result));
    },

    checkDisk: (signal, onProgress) => node.replica.checkDisk(signal, onProgress),
    // Replaces each corrupt record with the newest copy that can be read now, or with none.
    acceptLoss: (...args) => node.maintenance.recordRepair.acceptLoss(...args),

    // Reports this node's repair state for one key: the replicas with pending hints, the latest
    // anti-entropy comparisons (`rounds`), the partition's horizons if it has any, and the stage
    // that locks the key. A horizon is first `promised`, and `committed` once all replicas agree.
    local(key) {
      const keyHash = hashKey(key, node.replica.keyGroups);
      const partition = partitionOf(keyHash);
      const staged = node.replica.stages.findSynced({ key, keyHash });
      const replicas = node.replicasOf(partition).filter((id) => id !== nodeId);
      const { promised, committed } = node.replica.horizons.of(partition);
      return {
        node: nodeId,
        hintsOwed: replicas.filter((id) => node.replica.hints.isHinted(id, key)),
        ...(promised.length === 0 ? {} : { promised: readVersion(promised, /* offset */ 0) }),
        ...(committed.length === 0 ? {} : { committed: readVersion(committed, /* offset */ 0) }),
        rounds: buildRoundReports(node, clock).filter(({ peer }) => replicas.includes(peer)),
        ...(staged && { stage: buildStageReport(staged.stage, clock) }),
      };
    },
  };
}

function buildStageReport(stage: Stage, clock: Clock): LocalStageReport {
  const transaction = readTransactionId(stage.key);
  return {
    transaction,
    coordinator: stage.coordinatorId,
    // Measure from the transaction's id, because a restart resets the age that the stage tracks.
    ageMs: Math.max(Math.round(clock.wallMs() - transaction.wallMs), 0),
    outcome: stage.isCommitted ? 'committed' : stage.vote === 'aborted' ? 'aborted' : 'undecided',
  };
}

/** Reports the gossip status of each other member, and for how long it has had that status. */
export function buildGossipReports(node: Node): GossipStatusReport[] {
  return node.connections.gossip
    .memberStatuses()
    .filter(({ nodeId }) => nodeId !== node.replica.nodeId)
    .map((memberStatus) => ({ ...memberStatus, forMs: Math.round(memberStatus.forMs) }));
}

/**
 * Reports the hints that are pending for each node (`owed`), and the delivered and dropped counts.
 */
export function buildHintsReport(node: Node): HintsReport {
  const { hinted, delivered, dropped } = node.replica.hints.status();
  return {
    owed: hinted.map(({ nodeId, keys }) => ({ target: nodeId, keys })),
    delivered,
    dropped: dropped + node.hintHolders.dropped,
  };
}

export function buildRepairStatus(node: Node, clock: Clock): RepairStatusReport {
  const { peers, totals } = node.maintenance.antiEntropy;
  // Report the maximum over the peers. A sum would count a partition once for each peer that it
  // differs from.
  const differing = peers.map(({ partitionsDiffering }) => partitionsDiffering);
  return {
    treesReady: node.replica.trees.ready,
    partitionsDiffering: Math.max(0, ...differing),
    keys: totals.pulled + totals.pushed,
    bytes: totals.bytesRepaired,
    corruptKeys: node.replica.corruptKeys.length,
    rounds: buildRoundReports(node, clock),
  };
}

/**
 * Reports the last anti-entropy comparison with each peer. It omits peers that share no partition
 * and were never compared.
 */
export function listRelevantRounds(node: Node, clock: Clock): RepairRoundReport[] {
  const sharesWith = (peer: string) => countPartitions(node.connections.sharedWith(peer)) > 0;
  return buildRoundReports(node, clock).filter(
    ({ peer, result }) => result !== 'never' || sharesWith(peer),
  );
}

function buildRoundReports(node: Node, clock: Clock): RepairRoundReport[] {
  return node.maintenance.antiEntropy.peers.map((comparison) =>
    toRoundReport(comparison, clock.wallMs()),
  );
}

/** In the report, the result 'mended' means that differences were repaired. */
function toRoundReport(comparison: PeerComparison, nowMs: number): RepairRoundReport {
  const { nodeId: peer, endedWallMs, durationMs, reason, differing, bytes } = comparison;
  if (endedWallMs === undefined) {
    return { peer, result: 'never', reason: '', agoMs: 0, durationMs: 0, keys: 0, bytes: 0 };
  }
  return {
    peer,
    result: reason !== undefined ? 'incomplete' : differing === 0 ? 'equal' : 'mended',
    reason: reason ?? '',
    // The clock may have been set back since.
    agoMs: Math.max(0, Math.round(nowMs - endedWallMs)),
    durationMs: roundToTenths(durationMs),
    keys: differing,
    bytes,
  };
}

function toPeerRepairReport(peer: string, result: ExchangeResult | undefined): PeerRepairReport {
  const zeroCounts = {
    partitions: 0,
    differing: 0,
    pulled: 0,
    pushed: 0,
    left: 0,
    bytes: 0,
    durationMs: 0,
  };
  if (result === undefined) {
    return {
      peer,
      complete: false,
      reason: 'it is not connected, or is not serving',
      ...zeroCounts,
    };
  }
  const { reason, differences, bytesSent, bytesReceived, durationMs } = result;
  const total = (field: 'differing' | 'pulled' | 'pushed' | 'rejected' | 'corrupt') =>
    sum(differences.map((difference) => difference[field]));
  return {
    peer,
    complete: reason === undefined,
    reason: reason ?? '',
    partitions: differences.length,
    differing: total('differing'),
    pulled: total('pulled'),
    pushed: total('pushed'),
    // The differing keys that were not repaired.
    left: total('rejected') + total('corrupt'),
    bytes: bytesSent + bytesReceived,
    durationMs: roundToTenths(durationMs),
  };
}

function roundToTenths(ms: number): number {
  return Math.round(ms * 10) / 10;
}
