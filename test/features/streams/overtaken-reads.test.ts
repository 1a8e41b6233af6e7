// Tests reads during which the stream is deleted or trimmed. A read must fail rather than end early
// or continue with the events of a new stream of the same name.
//
// A *commit* is the key `stream/NAME/#at/POSITION` that holds the events of one append. Release
// 0.8.0 wrote commits without the life id that tells two streams of one name apart.
// `appendCommits(stream, 1, 1)` makes two appends of one event each.

import { describe, expect, test, vi } from 'vitest';
import { viewOf } from '../../../src/client/keys/view.js';
import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import { CommitLog } from '../../../src/client/patterns/streams/commit-log.js';
import type { Kv, StreamEvent } from '../../../src/index.js';
import { all, upTo } from '../../support/shared-store.js';
import { eventsOf, appendCommits, withThreeNodes } from './helpers.js';

/**
 * The number of commits in a stream. A reader starts with two pages of two commits, because the SDK
 * fetches one page ahead. The stream must be longer, so that the reader has to fetch again.
 */
const LENGTH = 7;

/** Gives each page two commits, as if they were large. */
function shrinkPages(kv: Kv<string>): void {
  for (const { link } of viewOf(kv).connection.map.nodes) {
    const fetchPage = link.fetchPage.bind(link);
    link.fetchPage = (request, signal) =>
      fetchPage(request.kind === 'scan' ? { ...request, limit: 2 } : request, signal);
  }
}

const WRITERS: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
  async 'this release'(kv) {
    for (const _ of upTo(LENGTH)) await kv.stream('s').append(['old']);
  },
  async '0.8.0'(kv) {
    for (const position of upTo(LENGTH))
      await kv.put(`stream/s/#at/${formatSortable(position)}`, '{"events":["old"]}');
  },
};

const deleteStream = (kv: Kv<string>) => kv.stream('s').delete();
const deleteKeys = (kv: Kv<string>) => kv.deletePrefix('stream/s/#');

const recreate =
  (remove: typeof deleteKeys | typeof deleteStream, length: number) => async (kv: Kv<string>) => {
    await remove(kv);
    await appendCommits(kv.stream('s'), ...upTo(length).fill(1));
  };

const DELETIONS: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
  'stream.delete': deleteStream,
  'stream.delete and appends': recreate(deleteStream, 2),
  deletePrefix: deleteKeys,
  'deletePrefix and a shorter new stream': recreate(deleteKeys, 1),
  'deletePrefix and a longer new stream': recreate(deleteKeys, LENGTH + 1),
};

const READERS: Record<string, (kv: Kv<string>) => AsyncIterable<StreamEvent<unknown>>> = {
  read: (kv) => kv.stream('s').read(),
  'read from a position': (kv) => kv.stream('s').read({ from: 1, limit: 100 }),
  'reverse read': (kv) => kv.stream('s').read({ reverse: true }),
  'read before a position': (kv) => kv.stream('s').read({ reverse: true, before: LENGTH }),
  watch: (kv) => kv.stream('s').watch(),
};

describe.each(Object.entries(WRITERS))('on a stream written by %s', (_writer, write) => {
  test.each(Object.entries(DELETIONS))('every unfinished read fails after %s', (_, remove) =>
    withThreeNodes(async (kv, sim) => {
      await write(kv);
      const reader = await sim.connect();
      shrinkPages(reader);
      const readers = Object.entries(READERS).map(([name, read]) => {
        return { name, events: read(reader)[Symbol.asyncIterator]() };
      });
      for (const { events } of readers) await events.next();
      await sim.sleep(100);
      await remove(kv);
      for (const { name, events } of readers) {
        const drain = async () => {
          for (let next; !(next = await events.next()).done;)
            if (next.value.event !== 'old') return 'an event of the next life';
          return 'the end';
        };
        await expect(drain(), name).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' });
      }
    }),
  );

  test('a read continues after a trim of the events that it has delivered', () =>
    withThreeNodes(async (kv) => {
      await write(kv);
      shrinkPages(kv);
      const positions: number[] = [];
      for await (const { position } of kv.stream('s').read()) {
        positions.push(position);
        await kv.stream('s').trim({ before: position + 1 });
      }
      expect(positions).toEqual(upTo(LENGTH));
    }));
});

test('a read of several pages makes no request to check for a deletion', () =>
  withThreeNodes(async (kv) => {
    await WRITERS['this release']?.(kv);
    shrinkPages(kv);
    using get = vi.spyOn(CommitLog.prototype, 'get');
    for (const reverse of [false, true])
      expect(await all(kv.stream('s').read({ reverse }))).toHaveLength(LENGTH);
    expect(get).not.toHaveBeenCalled();
  }));

test('a reverse read does not apply the trim point of a deleted stream to the new stream', () =>
  withThreeNodes(async (kv) => {
    await appendCommits(kv.stream('s'), 1, 1, 1);
    await kv.stream('s').trim({ before: 2 });
    using scan = vi.spyOn(CommitLog.prototype, 'scanBackward');
    scan.mockImplementationOnce(async function* (this: CommitLog, ...args) {
      await deleteKeys(kv);
      await kv.stream('s').append(['a', 'b', 'c', 'd']);
      yield* this.scanBackward(...args);
    });
    expect(await eventsOf(kv.stream('s').read({ reverse: true }))).toEqual(['d', 'c', 'b', 'a']);
  }));

test('a read from a position continues if the commit before it is trimmed meanwhile', () =>
  withThreeNodes(async (kv) => {
    const stream = kv.stream<number>('s');
    await appendCommits(stream, 1, 1);
    using scan = vi.spyOn(CommitLog.prototype, 'scanForward');
    scan.mockImplementationOnce(async function* (this: CommitLog, ...args) {
      await stream.append([2]);
      await stream.trim({ keepLast: 1 });
      yield* this.scanForward(...args);
    });
    expect(await eventsOf(stream.read({ from: 2 }))).toEqual([2]);
  }));

test('the error of a read during a deletion names `from` only if the caller has passed it', () =>
  withThreeNodes(async (kv, sim) => {
    shrinkPages(kv);
    for (const from of [undefined, 1]) {
      await deleteKeys(kv);
      await WRITERS['this release']?.(kv);
      const events = kv.stream('s').read({ from })[Symbol.asyncIterator]();
      await events.next();
      await sim.sleep(100);
      await kv.stream('s').delete();
      await expect(all({ [Symbol.asyncIterator]: () => events })).rejects.toMatchObject({
        code: 'INVALID_ARGUMENT',
        field: from && 'from',
        message: expect.stringContaining('its deletion'),
      });
    }
  }));
