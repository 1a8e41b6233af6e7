import type { KvError } from '../../../src/index.js';

/** Errors of one code. */
export interface ErrorCount {
  readonly code: string;
  count: number;
  readonly firstMessage: string;
}

export interface CallerResult {
  readonly calls: number;
  readonly slowestMs: number;
  readonly failures: readonly ErrorCount[];
  readonly lostLeases: readonly ErrorCount[];
}

/** Records what happens to one caller or holder. */
export class Tally {
  #calls = 0;
  #openCalls = 0;
  #openSteps = 0;
  #slowestMs = 0;
  readonly #failures: ErrorCount[] = [];
  readonly #lostLeases: ErrorCount[] = [];

  constructor(private readonly nowMs: () => number) {}

  /** Never rejects. */
  async call(call: () => Promise<unknown>): Promise<void> {
    const startMs = this.nowMs();
    this.#calls++;
    this.#openCalls++;
    await this.step(call);
    this.#openCalls--;
    this.#slowestMs = Math.max(this.#slowestMs, this.nowMs() - startMs);
  }

  /** Runs work that must succeed too, but does not count as a call. Never rejects. */
  async step(work: () => Promise<unknown>): Promise<void> {
    this.#openSteps++;
    try {
      await work();
    } catch (error) {
      count(this.#failures, error);
    }
    this.#openSteps--;
  }

  /** Counts a lost lease if `lease` is aborted before `work` ends. */
  async hold(lease: AbortSignal, work: Promise<unknown>): Promise<void> {
    const onLost = (): void => count(this.#lostLeases, lease.reason);
    if (lease.aborted) onLost();
    lease.addEventListener('abort', onLost);
    await work.finally(() => lease.removeEventListener('abort', onLost));
  }

  /** Whatever is still open counts as failed. */
  result(): CallerResult {
    const failures = [...this.#failures];
    if (this.#openSteps > 0)
      failures.push({
        code: 'unfinished',
        count: this.#openCalls || 1,
        firstMessage: 'The call had not ended at the time limit of the program.',
      });
    return {
      calls: this.#calls,
      slowestMs: this.#slowestMs,
      failures,
      lostLeases: this.#lostLeases,
    };
  }
}

function count(counts: ErrorCount[], error: unknown): void {
  const { name, code = name, message } = error as Partial<KvError> & Error;
  const known = counts.find((each) => each.code === code);
  if (known) known.count++;
  else counts.push({ code, count: 1, firstMessage: message });
}
