// What `kvctl doctor` and `kvctl explain` say about transactions that keep their keys locked. In a
// node's status, `oldestIntentMs` is the age of the oldest lock, and `obstacle` is why the node
// last failed to unlock keys, or empty.

import { RESTART_WAIT_MS } from '../../src/core/maintenance-timing.js';
import type { NodeStatusReport } from '../../src/wire/messages/reports.js';
import { isDiskHung } from './tolerance/availability.js';

/** Tells the operator why a replica that is down must be brought back quickly. */
export const RESTART_WAIT_TEXT = `If a replica has restarted and lacks the transaction, a majority waits only ${RESTART_WAIT_MS / 1_000} s for the others. It then aborts the transaction, even if that was acknowledged.`;

/** Returns why the node cannot unlock the keys of its transactions, or undefined if it can. */
export function findUnlockFailure({ transactions }: NodeStatusReport): string | undefined {
  return transactions.obstacle || undefined;
}

export function canWrite(report: NodeStatusReport): boolean {
  return report.state !== 'read-only' && !isDiskHung(report);
}
