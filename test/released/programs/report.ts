import type { ProgramComparison } from './compare.js';
import type { ProgramCaller, ProgramHolder, SeededProgram } from './program.js';
import type { CallerResult, ErrorCount } from './tally.js';

/** One line, for the progress of a run. */
export function summarizeComparison({
  before,
  after,
  regressions,
  atTheEdge,
}: ProgramComparison): string {
  const verdict = regressions.length > 0 ? 'REGRESSION' : 'ok';
  const edge = atTheEdge.length > 0 ? `, ${atTheEdge.length} at the edge` : '';
  return `${verdict}; of ${before.length} callers, ${countPassed(before)} passed on the old build and ${countPassed(after)} on the new${edge}`;
}

function countPassed(results: readonly CallerResult[]): number {
  return results.filter(({ failures, lostLeases }) => failures.length + lostLeases.length === 0)
    .length;
}

/** The whole program, with each caller's results on both builds. */
export function describeComparison(
  { nodes, capacity, distanceMs, callers, holders }: SeededProgram,
  { before, after, regressions, atTheEdge }: ProgramComparison,
): string {
  const place = distanceMs === 0 ? 'beside the program' : `${distanceMs} ms away`;
  const lines = [
    `  ${nodes === 1 ? '1 node' : `${nodes} nodes`} ${place}, for ${capacity} requests a second`,
  ];
  const titles = [...callers.map(describeCaller), ...holders.map(describeHolder)];
  for (const [index, title] of titles.entries()) {
    const [old, current] = [before[index], after[index]] as [CallerResult, CallerResult];
    const broken = regressions.filter((each) => each.index === index);
    const isAtEdge = atTheEdge.some((each) => each.index === index);
    const mark = broken.length > 0 ? 'REGRESSION: ' : isAtEdge ? 'at the edge: ' : '';
    const isCaller = index < callers.length;
    lines.push(
      `  ${mark}${title}`,
      `      old: ${describeResult(old, isCaller)}; new: ${describeResult(current, isCaller)}`,
    );
    for (const { what } of broken)
      for (const { code, firstMessage } of current[what])
        lines.push(`      ${code}: ${firstMessage}`);
  }
  return lines.join('\n');
}

function describeCaller({
  kind,
  pace,
  calls,
  gapMs,
  startMs,
  keys,
  valueBytes,
  timeoutMs,
}: ProgramCaller): string {
  const how = {
    burst: `burst of ${calls}`,
    trickle: `trickle of ${calls} at ${Math.round(1_000 / gapMs)} a second`,
    quiet: `quiet, every ${Math.round(gapMs)} ms`,
  }[pace];
  return `${kind}: ${how}, from ${startMs} ms (keys: ${keys}, value: ${valueBytes} bytes, timeout: ${timeoutMs} ms)`;
}

function describeHolder({ kind, leases, leaseMs }: ProgramHolder): string {
  return `held ${kind} (leases: ${leases}, duration: ${leaseMs === undefined ? 'default' : `${leaseMs} ms`})`;
}

function describeResult(
  { calls, slowestMs, failures, lostLeases }: CallerResult,
  isCaller: boolean,
): string {
  const parts = [
    ...(failures.length > 0 ? [`${listCounts(failures)} of ${calls}`] : []),
    ...(lostLeases.length > 0 ? [`lost leases: ${listCounts(lostLeases)}`] : []),
  ];
  return `${parts.join(', ') || 'ok'}${isCaller ? ` (slowest: ${Math.round(slowestMs)} ms)` : ''}`;
}

function listCounts(counts: readonly ErrorCount[]): string {
  return counts.map(({ code, count }) => `${count} ${code}`).join(' and ');
}
