import { partitionOf } from '../core/cluster/placement.js';
import { KvError, type ErrorCode, type Outcome } from '../core/errors.js';
import { backoffMs, NO_JITTER, type Backoff } from '../core/load/backoff.js';
import type { Layout } from '../core/members/layout.js';
import { EVERY_PARTITION } from '../core/members/member-list.js';
import type { Consistency } from '../core/quorums/consistency.js';
import { hashKey } from '../core/cluster/key-groups.js';
import type { NodeResponse } from '../io/messages/link.js';
import { sleep } from '../io/ports/timers.js';
import { buildFailureResponse } from './responses.js';
import { DEFAULT_IN_FLIGHT } from './in-flight.js';
import type { Coordinator, Operation } from './request.js';
import { toPageFailure } from './scans/scan-operation.js';
import type { SystemPorts } from '../io/ports/system-ports.js';

const RETRY_BACKOFF: Backoff = { baseMs: 4, maxMs: 50 };
/** A new member list usually reaches all nodes within this time, so retries end after it. */
const PROPAGATION_MS = 500;
const { maxOperations, maxBytes } = DEFAULT_IN_FLIGHT;
/** The response to a request whose consistency level cannot be served until the change ends. */
const LEVEL_BLOCKED = buildFailureResponse(
  'NO_QUORUM',
  'none',
  'this consistency level is unavailable until the membership change completes',
);

export interface MemberChangeRetryOptions extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly nodeId: string;
  readonly keyGroups: boolean;
  /** Returns the current member list and the replica placement that follows from it. */
  readonly layout: () => Layout;
}

/**
 * Wraps a coordinator to hide membership changes from clients. Outside a change, requests pass
 * straight through.
 *
 * During a change, a replica refuses requests until it has the coordinator's member list and has
 * copied its data. Requests can then fail with NO_QUORUM, so they are retried:
 *
 * 1. `executeWithRetries` (for one key) or `pageWithRetries` (for a scan page) takes the request.
 * 2. Each attempt asks `findRefusal` whether this node can serve it now. If so, `inner` runs it
 *    under the newest member list, with the same record or request id.
 * 3. After a failure, the function from `createRetryPolicy` decides whether to pause and try again.
 */
export function retryDuringMemberChange(
  inner: Coordinator,
  options: MemberChangeRetryOptions,
): Coordinator {
  const { nodeId, layout, clock, timers } = options;
  const notMemberResponse = buildFailureResponse(
    'UNAVAILABLE',
    'none',
    `${nodeId} is not a member of the cluster`,
  );
  // The cancel function of each operation that may be retried. The function cancels the current
  // attempt, or the pause before the next attempt.
  const cancels = new Map<Operation, () => void>();
  /** The total size of the operations that may be retried. */
  let retryableBytes = 0;
  /** Whether no change is in progress, and this node is a member. */
  const isStable = (): boolean => !layout().isChanging && layout().has(nodeId);

  /** Returns the error response if this node cannot serve the partitions at this level now. */
  const findRefusal = (
    partitions: readonly number[],
    level: Consistency,
  ): NodeResponse | undefined => {
    if (!layout().has(nodeId)) return notMemberResponse;
    return partitions.some((partition) => layout().mustWaitForChange(partition, level))
      ? LEVEL_BLOCKED
      : undefined;
  };

  /**
   * Returns a function that maps an attempt's error code to the pause before the next attempt, or
   * to undefined if there must be no retry.
   */
  const createRetryPolicy = (deadlineMs: number) => {
    let tries = 0;
    let lastLayout = layout();
    let retryPeriodStartMs = clock.monotonicMs();
    return (code: ErrorCode | undefined): number | undefined => {
      if (code !== 'NO_QUORUM') return undefined;
      const holdsTooMuch = cancels.size > maxOperations || retryableBytes > maxBytes;
      if (holdsTooMuch) return undefined;
      const nowMs = clock.monotonicMs();
      // The retry period starts over with each new member list, and for as long as new replicas are
      // copying their data. `list.before` is set during that phase.
      const wasCopyingData = lastLayout.list.before !== undefined;
      const hasNewList = lastLayout !== layout();
      if (hasNewList || wasCopyingData) retryPeriodStartMs = nowMs;
      lastLayout = layout();
      const pauseMs = backoffMs(RETRY_BACKOFF, tries++, NO_JITTER);
      const retryUntilMs = Math.min(deadlineMs, retryPeriodStartMs + PROPAGATION_MS);
      // Retry only if there is time for the pause, and as much again for the attempt.
      return nowMs + 2 * pauseMs < retryUntilMs ? pauseMs : undefined;
    };
  };

  const executeWithRetries = (operation: Operation): void => {
    const { kind, key, record, options: callOptions, deadlineMs } = operation;
    const nextPauseMs = createRetryPolicy(deadlineMs);
    // Changes from 'none' (no effect) to 'unknown' once any attempt may have taken effect.
    let outcome: Outcome = 'none';
    retryableBytes += key.length + record.length;
    const onResponse = (response: NodeResponse): void => {
      if (response.outcome === 'unknown') outcome = 'unknown';
      const pauseMs = nextPauseMs(response.code);
      if (pauseMs === undefined) {
        cancels.delete(operation);
        retryableBytes -= key.length + record.length;
        operation.onResponse(response.code === undefined ? response : { ...response, outcome });
        return;
      }
      const cancelPause = timers.after(pauseMs, attempt);
      cancels.set(operation, () => {
        cancelPause();
        onResponse(buildFailureResponse('CANCELLED', 'none', 'the caller canceled the request'));
      });
    };
    const attempt = (): void => {
      // A write is fresh only if no earlier attempt can have taken effect.
      const fresh = operation.fresh && outcome === 'none';
      const innerOperation: Operation = {
        kind,
        key,
        record,
        options: callOptions,
        deadlineMs,
        fresh,
        onResponse,
      };
      cancels.set(operation, () => inner.cancel(innerOperation));
      const refusal = findRefusal(
        [partitionOf(hashKey(key, options.keyGroups))],
        callOptions.level,
      );
      if (refusal === undefined) inner.execute(innerOperation);
      else onResponse(refusal);
    };
    attempt();
  };

  const pageWithRetries: Coordinator['page'] = async (request, deadlineMs, signal) => {
    const nextPauseMs = createRetryPolicy(deadlineMs);
    for (;;) {
      const { code, message = '' } = findRefusal(EVERY_PARTITION, request.level) ?? {};
      const page =
        code === undefined
          ? await inner.page(request, deadlineMs, signal)
          : toPageFailure(new KvError(code, message));
      const pauseMs = page.kind === 'page' ? undefined : nextPauseMs(page.code);
      if (pauseMs === undefined || signal?.aborted === true) return page;
      await sleep(timers, pauseMs);
    }
  };

  return {
    explain: (key, deadlineMs) => inner.explain(key, deadlineMs),
    stamp: () => inner.stamp(),
    execute: (operation) => (isStable() ? inner.execute(operation) : executeWithRetries(operation)),
    // Long polls (watches and lock waits) are never retried here.
    page: (request, ...rest) =>
      isStable() ||
      request.kind === 'watch' ||
      request.kind === 'group-poll' ||
      request.kind === 'lock-wait'
        ? inner.page(request, ...rest)
        : pageWithRetries(request, ...rest),
    cancel(operation) {
      const cancel = cancels.get(operation);
      if (cancel === undefined) inner.cancel(operation);
      else cancel();
    },
  };
}
