import { setTimeout as sleep } from 'node:timers/promises';
import { EXIT, requireKvError } from '../cli/output/failure.js';
import { logFile } from './state/layout.js';
import { LogReader } from './log-reader.js';
import { isListening, type StartedNode } from './node-process.js';
import {
  notServingReason,
  unreadyReason,
  inspectNodes,
  withClient,
  type NodeView,
} from './node-view.js';
import { Problem } from './problem.js';
import { WaitProgressLine } from './progress.js';
import type { ClusterState } from './state/state.js';
import type { ClusterContext } from './state/context.js';

const READY_TIMEOUT_MS = 60_000;
const POLL_INTERVAL_MS = 200;
const SHOWN_LOG_LINES = 15;

/**
 * Waits until all running nodes of the local cluster are ready (healthy, rebuilt and connected to
 * each other), and shows progress. Throws after a minute, or if a node in `started` exits. In that
 * case the error includes the end of its log.
 */
export async function waitUntilReady(
  state: ClusterState,
  context: ClusterContext,
  started: readonly StartedNode[],
): Promise<readonly NodeView[]> {
  using progress = new WaitProgressLine();
  const deadlineMs = performance.now() + READY_TIMEOUT_MS;
  for (;;) {
    const exitedNode = started.find(
      ({ child }) => child.exitCode !== null || child.signalCode !== null,
    );
    if (exitedNode !== undefined) throw startupFailure(exitedNode, context);
    // An inspection costs each node a connection and two calls, which slows down its clients. So no
    // node is queried until all started nodes are listening.
    const listening = await Promise.all(started.map(({ spec }) => isListening(spec)));
    if (listening.includes(false) && performance.now() <= deadlineMs) {
      progress.show(started.map(({ spec }) => `${spec.id} starting`).join(' · '));
      await sleep(POLL_INTERVAL_MS);
      continue;
    }
    const views = await inspectNodes(state);
    await initializeIfAwaited(views);
    const statuses = views
      .filter((view) => view.process === 'running')
      .map((view) => ({
        id: view.spec.id,
        reportedState: view.report?.state,
        // The node's own explanation of its state, which only the timeout error shows.
        detail: notServingReason(view),
        // A short text for the progress line. Undefined once the node is ready.
        reason: unreadyReason(view, views),
      }));
    progress.show(
      statuses
        .map(
          ({ id, reportedState, reason }) =>
            `${id} ${reason ?? (reportedState === 'serving' ? 'ready' : reportedState)}`,
        )
        .join(' · '),
    );
    const unready = statuses.filter(({ reason }) => reason !== undefined);
    if (unready.length === 0) return views;
    if (performance.now() > deadlineMs) {
      throw new Problem(
        `Some nodes are not ready after ${READY_TIMEOUT_MS / 1_000} s: ${unready.map(({ id, detail, reason }) => `${id} ${detail ?? reason ?? ''}`).join('; ')}. ` +
          `They are still running; see \`${context.script} logs ${unready.map(({ id }) => id).join(' ')}\`.`,
        EXIT.unavailable,
      );
    }
    await sleep(POLL_INTERVAL_MS);
  }
}

/**
 * Runs `kvctl cluster init`, which only a cluster with TLS needs. A failure is retried at the next
 * poll, and shows in the nodes' status.
 */
async function initializeIfAwaited(views: readonly NodeView[]): Promise<void> {
  const [first] = views;
  if (first === undefined || !views.every(({ report }) => report?.conditions.awaitsInit)) return;
  await withClient(first.spec, (client) => client.initialize()).catch(requireKvError);
}

function startupFailure({ spec, child, logOffset }: StartedNode, context: ClusterContext): Problem {
  const file = logFile(context.stateFolder, spec.id);
  const lines = new LogReader(spec.id, file, logOffset).read().slice(-SHOWN_LOG_LINES);
  const exitStatus = child.signalCode ?? `exit code ${child.exitCode ?? 'unknown'}`;
  const logTail = lines.map(({ text }) => `\n  ${text}`).join('');
  return new Problem(
    `${spec.id} exited during startup (${exitStatus}). Last lines of its log, ${file}:${logTail}\n` +
      `Fix the problem and run \`${context.script} up\` again. The other nodes are still running.`,
  );
}
