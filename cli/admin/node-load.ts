// Computes a node's row in the load table of `kvctl top` and the web console.

import { quantileMs, sum } from '../../src/observe/histogram.js';
import { NO_FAULT } from '../../src/observe/request-log.js';
import type { Durations, LoadStatus } from '../../src/wire/messages/reports.js';
import { lately, perSecond, type SeenMember } from './look.js';

/** Returns a function that selects the latency histograms of one operation. */
const timesOf = (name: string) => (status: LoadStatus) =>
  status.durations.filter(({ operation }) => operation === name).map(({ took }) => took);

/**
 * Computes rates and latencies over the interval between the node's previous and current status.
 */
export function rowOf(node: SeenMember) {
  const { id, report } = node;
  const p99Of = (pick: (of: LoadStatus) => Durations[]) => quantileMs(lately(node, pick), 0.99);
  const rateOf = (counts: (code: string) => boolean) =>
    perSecond(node, ({ requests }) =>
      sum(requests.map(({ code, count }) => (counts(code) ? count : 0))),
    );
  return {
    id,
    state: report?.state ?? 'unreachable',
    requestsPerSecond: rateOf(() => true),
    errorsPerSecond: rateOf((code) => !NO_FAULT.has(code)),
    getP99Ms: p99Of(timesOf('get')),
    putP99Ms: p99Of(timesOf('put')),
    syncP99Ms: p99Of(({ disk }) => [disk.sync]),
    // The fraction of the time for which the event loop was busy.
    busyShare: perSecond(node, ({ resources }) => resources.loopBusyMs / 1_000),
    hints: report && sum(report.hints.owed.map(({ keys }) => keys)),
    memoryBytes: report?.memoryBytes,
  };
}
