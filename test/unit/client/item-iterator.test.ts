// `ItemIterator` turns pages into single items, and passes each through a function, here `read`. It
// must behave exactly like the generator `iterateWithGenerator`.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { ItemIterator } from '../../../src/client/keys/bulk/item-iterator.js';

const UNREADABLE_ITEM = 7;
/** Pages of numbers, of which some cannot be read. */
const pages = fc.array(fc.array(fc.nat(UNREADABLE_ITEM), { maxLength: 3 }), { maxLength: 4 });
/** How many items are requested at the same time, in each step. 0 ends the iteration. */
const scripts = fc.array(fc.constantFrom(1, 1, 1, 2, 3, 5, 0), { maxLength: 8 });

/** A source of pages. With `fails`, it throws after its last page. */
class Pages {
  isClosed = false;

  constructor(
    private readonly list: readonly (readonly number[])[],
    private readonly fails: boolean,
  ) {}

  async *fetch(): AsyncGenerator<{ records: readonly number[] }, void, void> {
    try {
      for (const page of this.list) {
        await Promise.resolve();
        yield { records: page };
      }
      if (this.fails) throw new Error('no page');
    } finally {
      this.isClosed = true;
    }
  }
}

function read(item: number): string {
  if (item === UNREADABLE_ITEM) throw new Error('cannot be read');
  return `item ${item}`;
}

async function* iterateWithGenerator(source: Pages): AsyncGenerator<string, undefined, void> {
  for await (const page of source.fetch()) {
    for (const item of page.records) yield read(item);
  }
  return undefined;
}

async function runScript(
  iterator: AsyncIterator<string, undefined>,
  script: readonly number[],
): Promise<unknown[]> {
  const results: unknown[] = [];
  for (const count of script) {
    const calls =
      count === 0
        ? [Promise.resolve(iterator.return?.())]
        : Array.from({ length: count }, () => iterator.next());
    for (const { status, ...rest } of await Promise.allSettled(calls)) {
      results.push(
        'value' in rest ? rest.value : [status, String((rest as PromiseRejectedResult).reason)],
      );
    }
  }
  return results;
}

test('an ItemIterator behaves as an async generator, whatever the order of calls', async () => {
  await fc.assert(
    fc.asyncProperty(pages, fc.boolean(), scripts, async (list, fails, script) => {
      const [one, other] = [new Pages(list, fails), new Pages(list, fails)];
      const results = await runScript(new ItemIterator(one.fetch(), read), script);
      expect(results).toEqual(await runScript(iterateWithGenerator(other), script));
      expect(one.isClosed).toBe(other.isClosed);
    }),
    { seed: 5, numRuns: 500 },
  );
});

test('leaving the iteration early closes the source of the pages', async () => {
  const source = new Pages([[1, 2], [3]], /* fails */ false);
  for await (const item of new ItemIterator(source.fetch(), read)) {
    expect(item).toBe('item 1');
    break;
  }
  expect(source.isClosed).toBe(true);
});
