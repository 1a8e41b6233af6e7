// Each event has a cursor, from which a later read can continue. Unlike a position, a cursor is
// refused even if all keys of the stream were deleted, and it was created again.
//
// Each append stores its events as one *commit*, under `stream/NAME/#at/POSITION`. A commit's life
// id tells a stream from an earlier one of the same name. `appendCommits(stream, 2, 2)` makes two
// appends of two events each, numbered from 0.

import { describe, expect, test, vi } from 'vitest';
import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import { CommitLog } from '../../../src/client/patterns/streams/commit-log.js';
import { StreamReplacedError, StreamTrimmedError, type Kv } from '../../../src/index.js';
import { all, upTo } from '../../support/shared-store.js';
import { eventsOf, appendCommits, withThreeNodes } from './helpers.js';

/** Writes a commit of two events at each start, without a life id, as release 0.8.0 did. */
async function writeAsOldRelease(kv: Kv<string>, ...starts: number[]): Promise<void> {
  for (const start of starts)
    await kv.put(`stream/s/#at/${formatSortable(start)}`, `{"events":[${start},${start + 1}]}`);
}

/** Each writes the events 0 to 5. */
const WRITERS: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
  'this release': (kv) => appendCommits(kv.stream('s'), 2, 2, 2),
  '0.8.0': (kv) => writeAsOldRelease(kv, 0, 2, 4),
  'both releases': (kv) => appendCommits(kv.stream('s'), 2).then(() => writeAsOldRelease(kv, 2, 4)),
};

const REPLACEMENTS: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
  nothing: async () => {},
  'a shorter stream': (kv) => appendCommits(kv.stream('s'), 1),
  'a stream of the same shape': (kv) => appendCommits(kv.stream('s'), 2, 2, 2),
  'a longer stream': (kv) => appendCommits(kv.stream('s'), 3, 7),
  'a stream of 0.8.0': (kv) => writeAsOldRelease(kv, 0, 2, 4),
  'a trimmed stream': (kv) =>
    appendCommits(kv.stream('s'), 4, 5, 1).then(() => kv.stream('s').trim({ keepLast: 1 })),
};

async function cursorsOf(kv: Kv<string>): Promise<(string | undefined)[]> {
  return (await all(kv.stream('s').read())).map(({ cursor }) => cursor);
}

async function expectRefused(kv: Kv<string>, cursors: (string | undefined)[]): Promise<void> {
  const stream = kv.stream('s');
  for (const cursor of cursors) {
    const reverse = stream.read({ cursor, reverse: true });
    for (const events of [stream.read({ cursor }), reverse, stream.watch({ cursor })]) {
      const error = await events[Symbol.asyncIterator]()
        .next()
        .catch((thrown: unknown) => thrown);
      expect(error).toBeInstanceOf(StreamReplacedError);
      expect(error).toMatchObject({ code: 'INVALID_ARGUMENT', field: 'cursor' });
    }
  }
}

describe.each(Object.entries(WRITERS))('on a stream written by %s', (_writer, write) => {
  test('a read continues from a cursor in either direction, also after a redaction', () =>
    withThreeNodes(async (kv) => {
      await write(kv);
      const stream = kv.stream<number>('s');
      const cursors = await cursorsOf(kv);
      // Rewrites the event at position 3 with the same value.
      await stream.redact(3, 3);
      for (const [position, cursor] of cursors.entries()) {
        expect(await eventsOf(stream.read({ cursor }))).toEqual(upTo(6).slice(position + 1));
        const older = await eventsOf(stream.read({ cursor, reverse: true }));
        expect(older).toEqual(upTo(position).reverse());
      }
      const watching = stream.watch({ cursor: cursors[5] })[Symbol.asyncIterator]();
      const next = watching.next();
      await stream.append([6]);
      expect((await next).value).toMatchObject({ event: 6, cursor: expect.any(String) });
      await watching.return?.();
    }));

  test('a cursor survives a trim up to its event, and reports a trim beyond it', () =>
    withThreeNodes(async (kv) => {
      await write(kv);
      const stream = kv.stream<number>('s');
      const cursors = await cursorsOf(kv);
      await stream.trim({ before: 4 });
      expect(await eventsOf(stream.read({ cursor: cursors[3] }))).toEqual([4, 5]);
      expect(await eventsOf(stream.read({ cursor: cursors[3], reverse: true }))).toEqual([]);
      await expect(all(stream.read({ cursor: cursors[1] }))).rejects.toThrow(StreamTrimmedError);
    }));

  test.each(Object.entries(REPLACEMENTS))(
    'every cursor is refused after the keys are deleted and replaced by %s',
    (_, replace) =>
      withThreeNodes(async (kv) => {
        await write(kv);
        const cursors = await cursorsOf(kv);
        await kv.deletePrefix('stream/s/#');
        await replace(kv);
        await expectRefused(kv, cursors);
      }),
  );

  test('every cursor is refused after a deletion, whatever follows it', () =>
    withThreeNodes(async (kv) => {
      await write(kv);
      const stream = kv.stream<number>('s');
      const cursors = await cursorsOf(kv);
      await stream.delete();
      await expectRefused(kv, cursors);
      await appendCommits(stream, 2, 1);
      await expectRefused(kv, cursors);
      await stream.trim({ keepLast: 1 });
      await expectRefused(kv, cursors);
    }));
});

test('a cursor costs no more lookups than a position', () =>
  withThreeNodes(async (kv) => {
    await appendCommits(kv.stream('s'), 2, 2);
    const [, event] = await all(kv.stream('s').read());
    using findAt = vi.spyOn(CommitLog.prototype, 'findAt');
    using findLast = vi.spyOn(CommitLog.prototype, 'findLast');
    await all(kv.stream('s').read({ cursor: event?.cursor }));
    // A read from a position also makes just this one lookup, of the commit that holds the
    // position.
    expect([findAt.mock.calls.length, findLast.mock.calls.length]).toEqual([1, 0]);
  }));

test('a cursor that is malformed, or comes with a position, is refused', () =>
  withThreeNodes(async (kv) => {
    await appendCommits(kv.stream('s'), 2);
    const [cursor] = await cursorsOf(kv);
    const wrong = [{ cursor: '' }, { cursor: 1 as never }, { cursor, from: 0 }];
    for (const options of [...wrong, { cursor, reverse: true, before: 1 }])
      await expect(all(kv.stream('s').read(options))).rejects.toMatchObject({ field: 'cursor' });
  }));

test('copies of an event keep its cursor, so a read continues after them', () =>
  withThreeNodes(async (kv) => {
    const stream = kv.stream<number>('s');
    await appendCommits(stream, 2);
    const [first] = await all(stream.read({ limit: 1 }));
    const asJson = JSON.parse(JSON.stringify(first)) as typeof first;
    for (const copy of [{ ...first }, structuredClone(first), asJson])
      expect(await all(stream.read({ cursor: copy?.cursor }))).toMatchObject([{ position: 1 }]);
  }));
