// Uses one stream from the SDK of the latest release and from the current one. `upTo(n)` lists the
// numbers from 0 to n - 1.

import { join } from 'node:path';
import { expect, test } from 'vitest';
import * as current from '../../../src/index.js';
import { builtLatest } from '../../released/checkout.js';
import { PATIENT } from '../../support/patient.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { all, upTo } from '../../support/shared-store.js';

test('consumers and producers of the latest release and of this one take turns, and each event is applied once', async () => {
  const older = (await import(join(builtLatest(), 'dist/src/index.js'))) as typeof current;
  await using cluster = await ProcessCluster.start(3);
  const options = { endpoints: cluster.endpoints, ...PATIENT };
  await using oldKv = await older.connect(options);
  await using newKv = await current.connect(options);
  // The bits of a stream's number select the old or the new producer in each of the four rounds.
  const streams = upTo(16);
  for (const [round, kv] of [oldKv, newKv, oldKv, newKv].entries()) {
    for (const n of streams) {
      const stream = ((n >> round) & 1 ? oldKv : newKv).stream(`s/${n}`);
      await stream.append([round]);
      await stream.append([round]);
      // Replaces the round's first event with the same value, so the expected result does not
      // change.
      await stream.redact(2 * round, round);
      await stream.trim({ keepLast: 3 });
    }
    await using consumer = kv.streams<number>('s/').consume('c', {
      apply: async ({ stream, event }, tx) =>
        tx.put(stream, `${(await tx.get(stream)) ?? ''}${event}`),
    });
    await expect.poll(() => consumer.status()).toMatchObject({ lag: 0, missed: 0 });
  }
  // The consumer has appended each event to a key named after its stream: two events from each
  // round.
  expect(await newKv.getMany(streams.map((n) => `s/${n}`))).toEqual(streams.map(() => '00112233'));
});

test('the latest release reads, appends, trims and consumes across the mark of a deletion', async () => {
  const older = (await import(join(builtLatest(), 'dist/src/index.js'))) as typeof current;
  await using cluster = await ProcessCluster.start(3);
  const options = { endpoints: cluster.endpoints, ...PATIENT };
  await using oldKv = await older.connect(options);
  await using newKv = await current.connect(options);
  const [oldStream, newStream] = [oldKv.stream<string>('s'), newKv.stream<string>('s')];
  const expectEvents = async (text: string) => {
    for (const stream of [oldStream, newStream]) {
      const forward = await all(stream.read());
      const backward = await all(stream.read({ reverse: true }));
      for (const events of [forward, backward.reverse()])
        expect(events.map(({ position, event }) => `${position}${event}`).join(' ')).toBe(text);
    }
  };
  await using consumer = oldStream.consume<string>('c', {
    apply: async ({ event }, tx) => tx.put('model', `${(await tx.get('model')) ?? ''}${event}`),
    onError() {},
  });
  const expectApplied = (text: string) => expect.poll(() => newKv.get('model')).toBe(text);
  await oldStream.append(['a', 'b']);
  await expectApplied('ab');
  await newStream.delete();
  await expectEvents('');
  // The older SDK knows only the true length.
  for (const expected of [0, 2])
    expect(await oldStream.append(['x'], { expected })).toEqual({ appended: false, length: 3 });
  await oldStream.append(['c'], { expected: await oldStream.length() });
  await newStream.append(['d']);
  await expectEvents('3c 4d');
  await expectApplied('abcd');
  // It takes the mark for a trimmed event.
  expect(await consumer.status()).toMatchObject({ lag: 0, missed: 1, failing: 0 });

  // Its trim forgets the deletion, so an old position then counts as trimmed.
  await oldStream.trim({ keepLast: 1 });
  await expectEvents('4d');
  await expect(all(newStream.read({ from: 1 }))).rejects.toThrow(current.StreamTrimmedError);
  await newStream.delete();
  await newStream.append(['e'], { expected: 0 });
  await expectEvents('6e');
  await expectApplied('abcde');

  // An append that races with a deletion lies before its mark, or is readable after it.
  for (const n of upTo(40)) {
    const [appender, deleter] = [oldKv.stream(`race/${n}`), newKv.stream(`race/${n}`)];
    await deleter.append(['old']);
    const [{ length }] = await Promise.all([appender.append(['late']), deleter.delete()]);
    const expected = length === 2 ? [] : [{ position: 2, event: 'late' }];
    expect(await all(deleter.read())).toMatchObject(expected);
  }

  // Its own deletion removes the mark too.
  await consumer.stop();
  await oldStream.delete();
  expect(await newKv.count('stream/s/')).toBe(0);
});
