/** The subset of AbortSignal that is needed to cancel a call. */
export interface CallSignal {
  readonly aborted: boolean;
  readonly reason: unknown;
  addEventListener(type: 'abort', listener: () => void): void;
  removeEventListener(type: 'abort', listener: () => void): void;
}

/**
 * A lightweight AbortController and signal in one object, for high-volume calls. In Node.js 20,
 * creating and listening to a real signal is a large part of the cost of serving a watch page.
 */
export class Cancellation implements CallSignal {
  aborted = false;
  readonly #listeners: (() => void)[] = [];

  get reason(): Error | undefined {
    return this.aborted ? new Error('the call was canceled') : undefined;
  }

  addEventListener(_: 'abort', listener: () => void): void {
    if (!this.aborted) this.#listeners.push(listener);
  }

  removeEventListener(_: 'abort', listener: () => void): void {
    const index = this.#listeners.indexOf(listener);
    if (index >= 0) this.#listeners.splice(index, 1);
  }

  abort(): void {
    this.aborted = true;
    while (this.#listeners.length > 0) this.#listeners.shift()?.();
  }
}
