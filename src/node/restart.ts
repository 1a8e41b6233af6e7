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
 * Runs a node, and restarts it within the process whenever it finds its store damaged. Startup
 * handles the damage: it repairs the store, or moves it away so that the node is rebuilt from its
 * peers. If a restart fails, it is retried until the node is stopped.
 *
 * Only restarts pass a `signal` to `start`. A failure of the first start is not retried, and
 * rejects this call.
 */
export async function restartAfterDamage<Node extends Restartable>(
  log: Log,
  start: (onDamage: (reason: string) => void, signal?: AbortSignal) => Promise<Node>,
): Promise<Node> {
  const stopping = new AbortController();
  const { signal } = stopping;
  /** Each start has its own controller, which is aborted with a description of the damage. */
  let damageController = new AbortController();
  /** Why the node is down; undefined while it runs. */
  let downReason: string | undefined;

  const startOne = (restartSignal?: AbortSignal): Promise<Node> => {
    const controller = (damageController = new AbortController());
    return start((reason) => controller.abort(reason), restartSignal);
  };
  let node = await startOne();

  const restart = async (): Promise<void> => {
    while (!signal.aborted) {
      try {
        node = await startOne(signal);
        downReason = undefined;
        return;
      } catch (error) {
        const message = `${messageOf(error)}${error instanceof KvError ? `. ${error.advice}` : ''}`;
        if (message !== downReason && !signal.aborted)
          log.error({ event: 'disk.damaged' }, `the node cannot restart: ${message}`);
        downReason = message;
      }
      await sleep(systemTimers, RETRY_MS, signal).catch(() => {});
    }
  };

  const restartLoop = (async (): Promise<void> => {
    while (!signal.aborted) {
      const stopOrDamage = AbortSignal.any([signal, damageController.signal]);
      if (!stopOrDamage.aborted) await once(stopOrDamage, 'abort');
      if (signal.aborted) return;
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
