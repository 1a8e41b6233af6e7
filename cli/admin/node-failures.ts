// Turns unresponsive or non-serving nodes into the failure with which a status command exits after
// printing its results.

import { unavailable, type CommandFailure } from '../output/failure.js';
import { adviceOnSilent, type NodeReport } from './node-reports.js';
import { idsOf } from '../../src/core/members/member-list.js';

export const START_SILENT =
  'If the connection was refused, the node is not running: start it. If there was no answer, it is paused, overloaded or cut off.';

export function requireAllAnswered(nodes: readonly NodeReport[], advice = START_SILENT): void {
  const missing = idsOf(nodes.filter(({ report }) => report === undefined));
  if (missing.length === 0) return;
  throw unavailable(
    `${missing.length} of ${nodes.length} nodes did not answer: ${missing.join(', ')}`,
    adviceOnSilent(nodes, advice),
  );
}

/**
 * Returns a failure that names the responding nodes which are not serving, or undefined if there
 * are none.
 */
export function notServingFailure(
  nodes: readonly Pick<NodeReport, 'id' | 'report'>[],
): CommandFailure | undefined {
  const states = nodes.flatMap(({ id, report }) =>
    report === undefined || report.state === 'serving' ? [] : [`${id} is ${report.state}`],
  );
  if (states.length === 0) return undefined;
  return unavailable(
    `${states.join(', ')}: some requests to such a node fail`,
    'The reason above says what the node waits for, and what to do.',
  );
}
