// Turns unreachable or non-serving nodes into the failure with which a status command exits after
// printing its results. A node's `report` is its status, or undefined if it did not respond.

import { unavailableError, type CommandFailure } from '../output/failure.js';
import type { NodeReport } from './node-reports.js';
import type { Finding } from './verdict.js';
import { idsOf } from '../../src/core/members/member-list.js';

export const UNREACHABLE_NODE_ADVICE =
  'If a node refused the connection, start it. If it timed out, it is paused, overloaded or cut off.';

export function requireAllResponded(
  nodes: readonly NodeReport[],
  advice = UNREACHABLE_NODE_ADVICE,
): void {
  const missing = idsOf(nodes.filter(({ report }) => report === undefined));
  if (missing.length === 0) return;
  throw unavailableError(
    `${missing.length} of ${nodes.length} nodes did not answer: ${missing.join(', ')}`,
    advice,
  );
}

/**
 * Returns a failure that names the responding nodes which are not serving, or undefined if there
 * are none.
 */
export function checkAllServing(
  nodes: readonly Pick<NodeReport, 'id' | 'report'>[],
): CommandFailure | undefined {
  const states = nodes.flatMap(({ id, report }) =>
    report === undefined || report.state === 'serving' ? [] : [`${id} is ${report.state}`],
  );
  if (states.length === 0) return undefined;
  return unavailableError(
    `${states.join(', ')}: some requests to such a node fail`,
    'The reason above says what the node is waiting for, and what to do.',
  );
}

/** Returns a failure that states the findings which fail now, or undefined if there are none. */
export function checkNoneFails(findings: readonly Finding[]): CommandFailure | undefined {
  const failing = findings.filter(({ fails }) => fails);
  if (failing.length === 0) return undefined;
  return unavailableError(
    failing.map(({ sentence }) => sentence).join(' '),
    [...new Set(failing.map(({ advice }) => advice))].join(' '),
  );
}
