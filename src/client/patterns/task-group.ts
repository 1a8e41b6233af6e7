import { AsyncLocalStorage } from 'node:async_hooks';
import type { Connection } from '../connection/connection.js';
import { runOutside } from '../api/running-callback.js';

/** How often `waitForAll` checks whether it is being awaited by one of the tasks. */
const CALLER_CHECK_MS = 50;
let nextTaskId = 0;
/** Holds the name of the current task on Bun, whose async stack traces do not reveal it. */
const taskName = 'bun' in process.versions ? new AsyncLocalStorage<string>() : undefined;

/**
 * Tracks the background tasks of a worker, a consumer or a saga's `resume`, so that their `stop`
 * method can wait for them. A task runs application code, which may itself await `stop`. To avoid a
 * deadlock, `stop` must detect which task is awaiting it.
 *
 * AsyncLocalStorage could identify the task, but on Node.js 20 it slows down every promise in the
 * process. Instead, each task runs in a uniquely named function, which `waitForAll` looks for in
 * its async stack trace. This costs nothing until `stop` is called.
 *
 * Bun does not use V8 and its stack traces end too early, so it does use AsyncLocalStorage. That
 * cannot detect whether the task awaits the call, so on Bun `stop` never waits for the task that
 * called it.
 */
export class TaskGroup {
  readonly #running = new Set<string>();
  /** The tasks that are awaiting `waitForAll`. Waiting for each other would deadlock them. */
  readonly #waitingForAll = new Set<string>();
  readonly #allEnded = new AbortController();

  constructor(private readonly connection: Connection) {}

  /** Fires when no task is left. */
  get allEnded(): AbortSignal {
    return this.#allEnded.signal;
  }

  /** Starts a task. `work` must not reject. */
  start(work: () => Promise<unknown>): void {
    const name = `quorateTask${nextTaskId++}`;
    const task = async (): Promise<void> => {
      await (taskName ? taskName.run(name, work) : work());
      this.#running.delete(name);
      if (this.#running.size === 0) this.#allEnded.abort();
    };
    this.#running.add(name);
    // A transaction's callback may have started the group, or the shared timer that starts the task.
    void runOutside(Object.defineProperty(task, 'name', { value: name }));
  }

  /**
   * Resolves when all tasks have ended or `deadline` fires. If a task awaits it, it resolves once
   * all remaining tasks are awaiting it too.
   */
  async waitForAll(deadline?: AbortSignal): Promise<void> {
    while (!this.allEnded.aborted) {
      if (deadline?.aborted) return;
      await this.connection.pause(CALLER_CHECK_MS, this.allEnded, deadline);
      const callers = taskName ? [taskName.getStore() ?? ''] : listAwaitingFunctions();
      const caller = callers.find((name) => this.#running.has(name));
      if (caller === undefined) continue;
      this.#waitingForAll.add(caller);
      if ([...this.#running].every((name) => this.#waitingForAll.has(name))) return;
    }
  }
}

/**
 * Returns the names of the functions in the async stack trace. V8 follows a chain of promises as
 * long as each has a single handler, including through `Promise.all` and `Promise.race`.
 */
function listAwaitingFunctions(): string[] {
  // oxlint-disable-next-line typescript/unbound-method -- it is only put back
  const { stackTraceLimit, prepareStackTrace } = Error;
  Reflect.set(Error, 'stackTraceLimit', Infinity);
  Reflect.set(Error, 'prepareStackTrace', (_: Error, frames: NodeJS.CallSite[]) =>
    frames.map((frame) => frame.getFunctionName() ?? ''),
  );
  const names: unknown = new Error('who awaits').stack;
  Reflect.set(Error, 'stackTraceLimit', stackTraceLimit);
  Reflect.set(Error, 'prepareStackTrace', prepareStackTrace);
  // If `Error` is frozen, our function was not installed, and the stack is text.
  return Array.isArray(names) ? (names as string[]) : [];
}
