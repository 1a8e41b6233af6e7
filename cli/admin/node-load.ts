// Computes a node's row in the load table of `kvctl top` and the web console.

import { quantileMs, sum } from '../../src/observe/histogram.js';
import { BENIGN_CODES } from '../../src/observe/request-metrics.js';
import type { Durations, LoadStatus } from '../../src/wire/messages/reports.js';
import {
  computeRecentDurations,
  computeCounterRate,
  type ObservedMember,
} from './cluster-status.js';

/** Returns a function that selects the latency histograms of one operation. */
const selectLatencies = (name: string) => (status: LoadStatus) =>
  status.durations.filter(({ operation }) => operation === name).map(({ took }) => took);

/**
 * Computes rates and latencies over the interval between the node's previous and current status.
 * The callbacks select a cumulative counter or histogram, which is read from both statuses and
 * subtracted.
 */
export function computeNodeLoad(node: ObservedMember) {
  const { id, report } = node;
  const computeP99 = (pick: (load: LoadStatus) => Durations[]) =>
    quantileMs(computeRecentDurations(node, pick), 0.99);
  const computeRequestRate = (includesCode: (code: string) => boolean) =>
    computeCounterRate(node, ({ requests }) =>
      sum(requests.map(({ code, count }) => (includesCode(code) ? count : 0))),
    );
  return {
    id,
    state: report?.state ?? 'unreachable',
    requestsPerSecond: computeRequestRate(() => true),
    // Benign result codes, such as OK and INVALID_ARGUMENT, indicate no problem with the cluster.
    errorsPerSecond: computeRequestRate((code) => !BENIGN_CODES.has(code)),
    getP99Ms: computeP99(selectLatencies('get')),
    putP99Ms: computeP99(selectLatencies('put')),
    syncP99Ms: computeP99(({ disk }) => [disk.sync]),
    // The fraction of the time for which the event loop was busy.
    busyShare: computeCounterRate(node, ({ resources }) => resources.loopBusyMs / 1_000),
    // The number of keys for which this node holds hints, over all target nodes.
    hints: report && sum(report.hints.owed.map(({ keys }) => keys)),
    memoryBytes: report?.memoryBytes,
    // The node's `memory` setting. Early releases report 0.
    memoryBudgetBytes: report?.load.resources.memorySettingBytes || undefined,
  };
}
