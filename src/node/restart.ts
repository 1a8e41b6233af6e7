import { once } from 'node:events';
import { KvError, messageOf } from '../core/errors.js';
import type { Log } from '../io/ports/log.js';
import { sleep, systemTimers } from '../io/ports/timers.js';
import type { NodeStatusReport } from '../wire/messages/reports.js';

const RETRY_MS = 5_000;

interface Restartable {
  status(): Promise<NodeStatusReport>;
  stop(): Promise<void>;
}

/**
 * Runs a node, and restarts it within the process whenever it finds its store damaged:
 *
 * 1. `start` starts the node. If this first start fails, this call rejects.
 * 2. The running node calls `onDamage`, and `restartLoop` stops it.
 * 3. `restart` calls `start` until it succeeds. Starting repairs the store, or moves it away so
 *    that the node is rebuilt from its peers.
 *
 * In the returned object, `status` and `stop` act on the latest node. `stop` also cancels a
 * restart, through the `signal` that is passed to `start`.
 */
export async function restartAfterDamage<Node extends Restartable>(
  log: Log,
  start: (onDamage: (reason: string) => void, signal?: AbortSignal) => Promise<Node>,
): Promise<Node> {
  const stopping = new AbortController();
  /** Aborted when the current node reports damage. The abort reason describes the damage. */
  let damageController = new AbortController();
  /** Why the node is down; undefined while it runs. */
  let downReason: string | undefined;

  const startOne = (restartSignal?: AbortSignal): Promise<Node> => {
    const controller = new AbortController();
    damageController = controller;
    return start((reason) => controller.abort(reason), restartSignal);
  };
  let node = await startOne();

  const restart = async (): Promise<void> => {
    while (!stopping.signal.aborted) {
      try {
        node = await startOne(stopping.signal);
        downReason = undefined;
        return;
      } catch (error) {
        const message = `${messageOf(error)}${error instanceof KvError ? `. ${error.advice}` : ''}`;
        // Log a failure only if it differs from the previous one.
        if (message !== downReason && !stopping.signal.aborted)
          log.error({ event: 'disk.damaged' }, `the node cannot restart: ${message}`);
        downReason = message;
      }
      await sleep(systemTimers, RETRY_MS, stopping.signal).catch(() => {});
    }
  };

  const restartLoop = (async (): Promise<void> => {
    while (!stopping.signal.aborted) {
      const stopOrDamage = AbortSignal.any([stopping.signal, damageController.signal]);
      if (!stopOrDamage.aborted) await once(stopOrDamage, 'abort');
      if (stopping.signal.aborted) return;
      const reason = String(damageController.signal.reason);
      downReason = `its data folder is damaged (${reason})`;
      log.error(
        { event: 'disk.damaged', reason },
        `${downReason}: the node is restarting to recover`,
      );
      await node.stop();
      await restart();
    }
  })();

  return {
    ...node,
    async status() {
      const report = await node.status();
      return downReason === undefined
        ? report
        : { ...report, state: 'waiting', reason: downReason };
    },
    async stop() {
      stopping.abort();
      await restartLoop;
      await node.stop();
    },
  };
}
