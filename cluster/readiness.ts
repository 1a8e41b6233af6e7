import { setTimeout as sleep } from 'node:timers/promises';
import { logFile } from './state/layout.js';
import { LogReader } from './log-reader.js';
import { isListening, type StartedNode } from './node-process.js';
import { notServing, unreadyReason, viewNodes, type NodeView } from './node-view.js';
import { Problem } from './problem.js';
import { WaitingLine } from './progress.js';
import type { ClusterState } from './state/state.js';
import type { Workplace } from './state/workplace.js';

const READY_WITHIN_MS = 60_000;
const LOOK_EVERY_MS = 200;
const SHOWN_LOG_LINES = 15;

/**
 * Waits until all running nodes of the local cluster are ready, and shows progress. Throws after a
 * minute, or if a node in `started` exits. In that case the error includes the end of its log.
 */
export async function waitUntilReady(
  state: ClusterState,
  at: Workplace,
  started: readonly StartedNode[],
): Promise<readonly NodeView[]> {
  using progress = new WaitingLine();
  const giveUpAtMs = performance.now() + READY_WITHIN_MS;
  for (;;) {
    const dead = started.find(({ child }) => child.exitCode !== null || child.signalCode !== null);
    if (dead !== undefined) throw diedAtStart(dead, at);
    // An inspection costs each node a connection and two calls, which its clients notice. So no
    // node is queried until all started nodes are listening.
    const listening = await Promise.all(started.map(({ place }) => isListening(place)));
    if (listening.includes(false) && performance.now() <= giveUpAtMs) {
      progress.show(started.map(({ place }) => `${place.id} starting`).join(' · '));
      await sleep(LOOK_EVERY_MS);
      continue;
    }
    const views = await viewNodes(state);
    const waiting = views
      .filter((view) => view.process === 'running')
      .map((view) => ({
        id: view.place.id,
        says: view.report?.state,
        why: notServing(view),
        reason: unreadyReason(view, views),
      }));
    progress.show(
      waiting
        .map(({ id, says, reason }) => `${id} ${reason ?? (says === 'serving' ? 'ready' : says)}`)
        .join(' · '),
    );
    const late = waiting.filter(({ reason }) => reason !== undefined);
    if (late.length === 0) return views;
    if (performance.now() > giveUpAtMs) {
      throw new Problem(
        `Some nodes are not ready after ${READY_WITHIN_MS / 1_000} s: ${late.map(({ id, why, reason }) => `${id} ${why ?? reason ?? ''}`).join('; ')}. ` +
          `They keep running; see \`${at.script} logs ${late.map(({ id }) => id).join(' ')}\`.`,
        5,
      );
    }
    await sleep(LOOK_EVERY_MS);
  }
}

function diedAtStart({ place, child, logOffset }: StartedNode, at: Workplace): Problem {
  const file = logFile(at.stateFolder, place.id);
  const lines = new LogReader(place.id, file, logOffset).read().slice(-SHOWN_LOG_LINES);
  const how = child.signalCode ?? `exit code ${child.exitCode ?? 'unknown'}`;
  const shown = lines.map(({ text }) => `\n  ${text}`).join('');
  return new Problem(
    `${place.id} ended while it was starting (${how}). The end of its log, ${file}:${shown}\n` +
      `Solve the problem, and run \`${at.script} up\` again. The other nodes keep running.`,
  );
}
