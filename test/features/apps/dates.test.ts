// A Date is stored as its ISO text. The types say so, and a schema turns the text into a Date again.

import * as v from 'valibot';
import { expect, expectTypeOf, test } from 'vitest';
import { json, type AsJson, type Kv } from '../../../src/index.js';
import { all, sharedStore } from '../../support/shared-store.js';

const shared = sharedStore();
const at = new Date('2027-01-09T12:00:00.000Z');

interface Visit {
  readonly at: Date;
}
interface StoredVisit {
  readonly at: Date | string;
}

test('without a schema, a Date is read as text, and no type promises a Date', async () => {
  const { kv } = shared;
  const visits = kv.withCodec(json<Visit>());
  await visits.put('visit', { at });
  const stream = kv.stream<Visit, Visit>('plain');
  await stream.append([{ at }]);
  await stream.saveSnapshot({ state: { at }, length: 1 });
  const map = kv.mergingMap<Visit>('plain');
  await map.set('visit', { at });
  const saga = kv.saga<Visit>('plain', [{ name: 'a', run() {} }]);
  await saga.run('1', { at });
  const queue = kv.queue<Visit>('plain');
  await queue.add({ at });
  const job = await new Promise<StoredVisit['at']>((resolve) =>
    queue.work((data) => {
      expectTypeOf(data.at).toEqualTypeOf<Date | string>();
      resolve(data.at);
    }),
  );

  const read = [
    (await visits.get('visit'))!.at,
    (await all(stream.read()))[0]!.event.at,
    (await stream.loadSnapshot())!.state.at,
    (await map.get('visit'))!.at,
    (await saga.status('1'))!.input.at,
    job,
  ] as const;
  type Text = Date | string;
  expectTypeOf(read).toEqualTypeOf<readonly [Text, Text, Text, Text, Text, Text]>();
  expect(new Set(read)).toEqual(new Set([at.toISOString()]));
});

test('a schema gives values, events and jobs their Date back', async () => {
  const { kv } = shared;
  const schema = v.object({ at: v.pipe(v.string(), v.isoTimestamp(), v.toDate()) });
  const visits = kv.withCodec(json(schema));
  await visits.put('visit', { at });
  const stream = kv.stream('checked', { schema });
  await stream.append([{ at }]);
  const queue = kv.queue('checked', { schema });
  await queue.add({ at });

  const read: Date[] = [
    (await visits.get('visit'))!.at,
    (await all(stream.read()))[0]!.event.at,
    await new Promise<Date>((resolve) => queue.work((data) => resolve(data.at))),
  ];
  expect(read).toEqual([at, at, at]);
});

test('AsJson changes only the types that JSON changes', () => {
  type Json = string | number | boolean | null | Json[] | { [name: string]: Json };
  interface Tree {
    readonly id: string & { brand: 'id' };
    pair?: readonly [number, 'a' | 'b'];
    children: Tree[];
  }
  expectTypeOf<AsJson<Json>>().toEqualTypeOf<Json>();
  expectTypeOf<AsJson<Tree>>().toEqualTypeOf<Tree>();
  expectTypeOf<AsJson<unknown>>().toBeUnknown();
  expectTypeOf<AsJson<{ days?: [Date[]] }>['days']>().not.toExtend<[Date[]] | undefined>();
  expectTypeOf<Kv<AsJson<Tree>>>().toEqualTypeOf<Kv<Tree>>();
});
