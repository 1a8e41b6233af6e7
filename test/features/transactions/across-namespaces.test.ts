// Transactions whose keys belong to several namespaces, queues and streams. `tx.in(kv)` makes the
// following operations use the namespace and codec of `kv`.
import { expect, expectTypeOf, test } from 'vitest';
import { json, type Entry, type Kv } from '../../../src/index.js';
import { all, upTo } from '../../support/shared-store.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';

/** Returns a test body that runs `play` with a connection to three simulated nodes. */
function scene(play: (kv: Kv<string>, sim: SimCluster) => Promise<void>): () => Promise<void> {
  return () => withSimCluster(3, {}, async (sim) => play(await sim.connect(), sim));
}

test(
  'an entry is checked only against its own key, however it was read',
  scene(async (kv) => {
    // All three keys get the same version, so only the key can tell their entries apart.
    await kv.transaction().put('a/1', 'x').put('1', 'y').put('a/2', 'z').commit();
    const a = kv.namespace('a/');
    const read = (await a.getEntry('1')) as Entry<string>;
    const others = [
      await a.session().getEntry('1'),
      (await a.snapshot(['1']))[0],
      (await all(a.scan()))[0],
    ];
    for await (const change of a.watch())
      if (change.type === 'put' && change.keyText === '1' && others.push(change)) break;
    // oxlint-disable-next-line typescript/no-misused-spread
    for (const entry of [read, { ...read }, ...others] as Entry<string>[]) {
      expect(() => kv.transaction().check(entry)).toThrow('for the key "a/1", not "1"');
      expect(() => a.transaction().check('2', entry)).toThrow('not "a/2"');
      const tx = kv.transaction().check('a/1', entry).in(a).check(entry);
      expect(await tx.commit()).toMatchObject({ committed: true });
    }
  }),
);

test(
  'keys of several types, a job and an event commit together or not at all',
  scene(async (kv, sim) => {
    const stock = kv.namespace('stock/').withCodec(json<number>());
    const [mails, sales] = [kv.queue<{ to: string }>('mail'), kv.stream<number>('sales')];
    const mail = { to: 'ada' };
    const tx = kv
      .transaction()
      .put('order', 'lamp')
      .in(stock)
      .check('7', 'absent')
      .put('7', 4)
      .add(mails, mail)
      .append(sales, [1]);
    // The transaction has already copied the job's data, so this has no effect.
    mail.to = 'changed';
    expect(await tx.commit()).toMatchObject({ committed: true });
    // The second commit fails its check, and so must add no job and no event.
    const again = await tx.commit();
    expect(again).toMatchObject({ committed: false, keyText: '7', found: { value: 4 } });
    if (!again.committed)
      expectTypeOf(again.found?.value).toEqualTypeOf<string | number | undefined>();
    const sent: unknown[] = [];
    mails.work((data) => sent.push(data));
    await sim.sleep(500);
    expect([await kv.get('order'), sent, await sales.length()]).toEqual([
      'lamp',
      [{ to: 'ada' }],
      1,
    ]);
    // A transaction cannot include another connection, or a queue that is given by its name.
    const other = await sim.connect();
    expect(() => tx.in(other)).toThrow('kv:');
    expect(() => tx.add(other.queue('mail'), 1)).toThrow('another connection');
    expect(() => tx.add('mail' as never, 1)).toThrow('kv.queue(name)');
  }),
);

test(
  'concurrent transactions all append, and add one job for each id',
  scene(async (kv, sim) => {
    const clients = [kv, await sim.connect(), await sim.connect()];
    const results = await Promise.all(
      upTo(30).map((n) => {
        const one = clients[n % 3] as Kv<string>;
        const [log, queue, id] = [one.stream('log'), one.queue('q'), `${n % 2}`];
        return one
          .transaction()
          .append(log, [n, n])
          .append(log, [n])
          .add(queue, n, { id })
          .add(queue, n, { id })
          .commit();
      }),
    );
    expect(results.filter(({ committed }) => committed)).toHaveLength(30);
    const events = (await all(kv.stream<number>('log').read())).map(({ event }) => event);
    // The three events of each transaction are adjacent.
    expect(events).toEqual([...new Set(events)].flatMap((n) => [n, n, n]));
    expect([events.length, (await kv.queue('q').stats()).waiting]).toEqual([90, 2]);
  }),
);

test(
  'a transaction fails if its append expects another length of the stream',
  scene(async (kv) => {
    const log = kv.stream('log');
    await log.append([1, 2]);
    for (const expected of [0, 1, 3, 2]) {
      const { committed } = await kv
        .transaction()
        .put('k', 'v')
        .append(log, [3], { expected })
        .commit();
      expect([committed, await kv.count('k'), await log.length()]).toEqual(
        expected === 2 ? [true, 1, 3] : [false, 0, 2],
      );
    }
  }),
);
