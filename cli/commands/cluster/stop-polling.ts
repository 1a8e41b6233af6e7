// The polling loop of `cluster ok-to-stop`, `prepare-stop` and `catch-up`, and the output of the
// first two. A check results in `yes`, `not-now` (waiting may help) or `never`.

import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../../src/core/errors.js';
import { CommandFailure, EXIT, unavailableError } from '../../output/failure.js';
import { refreshStatus, type ClusterStatus } from '../../admin/cluster-status.js';
import { printable } from '../../output/byte-text.js';
import { joinNames } from '../../output/format.js';
import { fetchClusterStatus } from '../../admin/node-reports.js';
import { isJson, note, printView } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import {
  memberListLeadOf,
  unsafeBecause,
  type StopCheck,
} from '../../admin/tolerance/stop-check.js';

const POLL_MS = 500;

/**
 * Repeats a check until it says `yes` or `never`, or the time is up, and prints each new reason for
 * waiting. A retryable error counts as `not-now`.
 */
export async function pollUntilDecided(
  settings: Settings,
  waitMs: number,
  checkOnce: () => Promise<StopCheck>,
): Promise<StopCheck> {
  const deadlineMs = performance.now() + waitMs;
  let lastReason = '';
  for (;;) {
    const check = await checkOnce().catch((error: unknown) => {
      if (!(error instanceof KvError) || !error.retryable) throw error;
      return unsafeBecause(error.message.replaceAll(/\n\s*/g, '; '));
    });
    const leftMs = deadlineMs - performance.now();
    if (check.answer !== 'not-now' || leftMs <= 0) return check;
    if (check.reason !== lastReason && !isJson(settings.output))
      note(printable(`waiting: ${check.reason}`));
    lastReason = check.reason;
    await sleep(Math.min(POLL_MS, leftMs));
  }
}

/**
 * Fetches every member's status. If the member list came from a node that missed a membership
 * change, fetches again through a node with a newer list.
 */
export async function fetchStatusWithNewestList(
  settings: Settings,
  earlier: ClusterStatus | undefined,
): Promise<ClusterStatus> {
  const status = await (earlier ? refreshStatus(settings, earlier) : fetchClusterStatus(settings));
  // The lead is the number of versions by which a node's member list is ahead of the one fetched.
  const newer = status.nodes.find((node) => memberListLeadOf(node, status) > 0);
  return newer ? fetchClusterStatus({ ...settings, endpoints: [newer.endpoint] }) : status;
}

/** Prints the result. Unless it is `yes`, throws the failure that sets the exit code. */
export async function reportStopCheck(
  settings: Settings,
  nodes: readonly string[],
  check: StopCheck,
): Promise<void> {
  const ok = check.answer === 'yes';
  const text = printable(
    `${joinNames(nodes)} ${ok ? 'can' : 'cannot'} be stopped: ${check.reason}`,
  );
  await printView(settings.output, { ok, nodes, ...check }, ok ? `${text}.\n` : '');
  if (check.answer === 'not-now')
    throw unavailableError(text, 'Run `kvctl doctor` for advice, or allow more time with --wait.');
  if (check.answer === 'never') {
    const advice =
      'Stop fewer nodes, add replicas, or specify the level you need with --consistency.';
    throw new CommandFailure(EXIT.conflict, 'REFUSED', text, advice);
  }
}
