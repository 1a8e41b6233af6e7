import { rethrowWithCallerStack } from '../../requests/caller-stack.js';

/**
 * The iterator that `kv.scan` returns: it flattens a stream of pages into single items. An async
 * generator would do the same, but creates several promises per item. This class creates one, which
 * matters for scans of hundreds of thousands of items a second.
 */
export class ItemIterator<P, T> implements AsyncIterableIterator<T, undefined> {
  #page: readonly P[] = [];
  #index = 0;
  #isClosed = false;
  /** The number of `next` calls that wait for a page. */
  #queuedCalls = 0;
  /** Resolves when the latest of those calls has settled. */
  #lastCall: Promise<void> = Promise.resolve();

  /** `read` turns an item into the value to return. If it throws, the iteration ends. */
  constructor(
    private readonly pages: AsyncGenerator<{ readonly records: readonly P[] }, void, void>,
    private readonly read: (item: P) => T,
  ) {}

  [Symbol.asyncIterator](): this {
    return this;
  }

  next(): Promise<IteratorResult<T, undefined>> {
    if (this.#queuedCalls === 0 && this.#index < this.#page.length) {
      try {
        return Promise.resolve({ done: false, value: this.#takeNextItem() });
      } catch (error) {
        return this.#failWith(error);
      }
    }
    // The caller may call `next` again before the previous call has resolved, so queue the calls.
    this.#queuedCalls++;
    const item = this.#lastCall.then(() => this.#fetchNextItem());
    const onSettled = (): void => void this.#queuedCalls--;
    this.#lastCall = item.then(onSettled, onSettled);
    return item.catch(rethrowWithCallerStack);
  }

  /** Ends the iteration. No further page is fetched. */
  async return(): Promise<IteratorReturnResult<undefined>> {
    this.#isClosed = true;
    this.#page = [];
    await this.pages.return();
    return { done: true, value: undefined };
  }

  #takeNextItem(): T {
    return this.read(this.#page[this.#index++] as P);
  }

  async #fetchNextItem(): Promise<IteratorResult<T, undefined>> {
    while (this.#index >= this.#page.length) {
      const { done, value } = await this.pages.next();
      if (done === true || this.#isClosed) return { done: true, value: undefined };
      this.#page = value.records;
      this.#index = 0;
    }
    try {
      return { done: false, value: this.#takeNextItem() };
    } catch (error) {
      return this.#failWith(error);
    }
  }

  async #failWith(error: unknown): Promise<never> {
    await this.return();
    throw error;
  }
}
