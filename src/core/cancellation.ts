/** What a call needs of an AbortSignal. */
export interface CallSignal {
  readonly aborted: boolean;
  readonly reason: unknown;
  addEventListener(type: 'abort', listener: () => void): void;
  removeEventListener(type: 'abort', listener: () => void): void;
}

/**
 * An AbortController and its signal in one, for calls that come by the thousand. In Node.js 20,
 * making a real signal and listening to it is a large part of what a page of a watch costs.
 */
export class Cancellation implements CallSignal {
  aborted = false;
  readonly #listeners: (() => void)[] = [];

  get reason(): Error | undefined {
    return this.aborted ? new Error('the call was cancelled') : undefined;
  }

  addEventListener(_: 'abort', listener: () => void): void {
    if (!this.aborted) this.#listeners.push(listener);
  }

  removeEventListener(_: 'abort', listener: () => void): void {
    const at = this.#listeners.indexOf(listener);
    if (at >= 0) this.#listeners.splice(at, 1);
  }

  abort(): void {
    this.aborted = true;
    while (this.#listeners.length > 0) this.#listeners.shift()?.();
  }
}
