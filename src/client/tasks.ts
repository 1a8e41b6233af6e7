import { AsyncLocalStorage } from 'node:async_hooks';
import type { Connection } from './connection.js';

/** How often a waiting `ended` looks who awaits it. */
const LOOK_MS = 50;
let started = 0;
/** The name of the present task, where async stack traces do not tell it. */
const taskName = 'bun' in process.versions ? new AsyncLocalStorage<string>() : undefined;

/**
 * The background work of a worker, or of a saga's `resume`. A task runs code of the user, which may
 * await `stop`, and would then wait for itself.
 *
 * AsyncLocalStorage could tell whose call it is, but on Node.js 20 it slows down every promise of
 * the process. So each task runs in a function with a name of its own, which `ended` looks for in
 * its async stack trace. That costs nothing before `stop`.
 *
 * Bun lacks V8, and its traces end too early, so there AsyncLocalStorage is used. It cannot tell
 * whether a task awaits its call: a `stop` that a task has called never waits for that task.
 */
export class Tasks {
  readonly #running = new Set<string>();
  /** The tasks that await `ended`. They must not wait for each other either. */
  readonly #stopping = new Set<string>();
  readonly #over = new AbortController();

  constructor(private readonly connection: Connection) {}

  /** Fires when no task is left. */
  get over(): AbortSignal {
    return this.#over.signal;
  }

  /** `work` must not reject. */
  start(work: () => Promise<unknown>): void {
    const name = `quorateTask${started++}`;
    const task = async (): Promise<void> => {
      await (taskName ? taskName.run(name, work) : work());
      this.#running.delete(name);
      if (this.#running.size === 0) this.#over.abort();
    };
    this.#running.add(name);
    void Object.defineProperty(task, 'name', { value: name })();
  }

  /** Resolves when the tasks have ended, or `deadline` fires. See `#stopping` for the exception. */
  async ended(deadline?: AbortSignal): Promise<void> {
    while (!this.over.aborted) {
      if (deadline?.aborted) return;
      await this.connection.pause(LOOK_MS, this.over, deadline);
      const callers = taskName ? [taskName.getStore() ?? ''] : awaitingFunctions();
      const caller = callers.find((name) => this.#running.has(name));
      if (caller === undefined) continue;
      this.#stopping.add(caller);
      if ([...this.#running].every((name) => this.#stopping.has(name))) return;
    }
  }
}

/** V8 follows promises as long as each has one handler, also through `Promise.all` and `race`. */
function awaitingFunctions(): string[] {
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
