// Implements `kv.ping` and `kv.monitor`. A ping is a scan of an empty range, because a scan needs
// replicas of every partition. A get would test only one partition, and what a node knows about the
// other nodes may be out of date.

import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { PING_RANGE } from '../../core/reserved-keys.js';
import { callGuarded } from '../api/callback-errors.js';
import { checkFunction, checkInteger } from '../api/checks.js';
import type { Monitor, MonitorOptions, PingOptions, Pong } from '../api/types/health.js';
import {
  checkListenerOptions,
  checkOptions,
  listOptions,
  REQUEST,
} from '../api/unknown-options.js';
import type { Connection } from '../connection/connection.js';
import { linkToSignal, unlinkFromSignal } from '../../core/signals.js';
import { buildScanRange } from '../keys/bulk/scan-bounds.js';
import { scanPages } from '../keys/bulk/scan.js';
import type { View } from '../keys/view.js';
import type { RequestPlan } from '../requests/request-plan.js';

const PING_OPTIONS = listOptions<PingOptions>()(REQUEST);
const MONITOR_OPTIONS = listOptions<MonitorOptions>()([
  'consistency',
  'zone',
  'timeoutMs',
  'intervalMs',
  'onLost',
  'onRegained',
]);
const EMPTY_SCAN_RANGE = buildScanRange(NO_BYTES, { ...PING_RANGE, limit: 1, keysOnly: true });
const MAX_INTERVAL_MS = 86_400_000;

export async function pingCluster(view: View<unknown>, options: PingOptions): Promise<Pong> {
  const { connection } = view;
  checkOptions('ping', PING_OPTIONS, options);
  const startedMs = connection.nowMs();
  await ping(connection, planPings(view, options));
  return { elapsedMs: connection.nowMs() - startedMs };
}

export function monitorCluster(view: View<unknown>, options: MonitorOptions = {}): Monitor {
  const { connection } = view;
  checkOptions('monitor', MONITOR_OPTIONS, options);
  const { onLost, onRegained, intervalMs = 1_000 } = options;
  if (onLost === undefined && onRegained === undefined)
    throw invalidArgument('options', 'must have onLost or onRegained');
  if (onLost !== undefined) checkFunction('onLost', onLost);
  if (onRegained !== undefined) checkFunction('onRegained', onRegained);
  checkInteger('intervalMs', intervalMs, 10, MAX_INTERVAL_MS);
  const stopping = new AbortController();
  const { signal } = stopping;
  const plans = planPings(view, { ...options, signal });
  linkToSignal(connection.closingSignal, stopping);
  const run = async (): Promise<void> => {
    for (let isLost = false; !signal.aborted; await connection.pause(intervalMs, signal)) {
      const error = await ping(connection, plans).catch((failure: KvError) => failure);
      // Only a change between lost and reachable is reported.
      if (signal.aborted || isLost === (error !== undefined)) continue;
      isLost = !isLost;
      if (error) callGuarded(connection, () => onLost?.(error), 'An onLost');
      else callGuarded(connection, () => onRegained?.(), 'An onRegained');
    }
  };
  void run();
  return {
    stop(extra?: unknown) {
      checkListenerOptions('monitor.stop', extra);
      stopping.abort();
      unlinkFromSignal(connection.closingSignal, stopping);
    },
  };
}

/** Returns one plan for each level to check. LINEARIZABLE needs the same replicas as QUORUM. */
function planPings(view: View<unknown>, options: PingOptions): RequestPlan[] {
  const { consistency, zone, timeoutMs, signal } = options;
  const [read, write] = [view.profile.read, view.profile.write].map((base): RequestPlan => {
    const plan = view.buildPlan(base, { consistency, zone, timeoutMs, signal });
    return plan.level === 'LINEARIZABLE' ? { ...plan, level: 'QUORUM' } : plan;
  }) as [RequestPlan, RequestPlan];
  return read.level === write.level ? [read] : [read, write];
}

async function ping(connection: Connection, plans: readonly RequestPlan[]): Promise<undefined> {
  const scan = async (plan: RequestPlan): Promise<void> => {
    try {
      // Only success or failure matters, not the page.
      for await (const _ of scanPages(connection, EMPTY_SCAN_RANGE, plan)) return;
    } catch (error) {
      throw explainFailure(error as KvError, plan);
    }
  };
  await Promise.all(plans.map(scan));
}

function explainFailure(cause: KvError, { level }: RequestPlan): KvError {
  const { code, message, advice, retryable } = cause;
  if (!retryable) return cause;
  return new KvError(code, `a test read at ${level} failed: ${message}`, { advice, cause });
}
