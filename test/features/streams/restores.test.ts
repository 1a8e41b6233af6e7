// `kvctl restore` of one tenant's stream, while the consumers that all tenants share keep running.
// `count` adds each event to the read model `t/TENANT`, and `hook` records its calls.

import { expect, test } from 'vitest';
import type { RestoreJob } from '../../../cli/commands/backup/restore-job.js';
import { selectPrefixes } from '../../../cli/commands/backup/selection.js';
import { connectionOf } from '../../../src/client/connect-through.js';
import type { Kv } from '../../../src/index.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';
import { contentsOf, onQuietCluster, restoreInto } from '../backup/quiet-cluster.js';
import { SimBackups } from '../backup/sim-backups.js';
import { appendCommits, eventsOf, waitForLag } from './helpers.js';

const TENANT = ['stream/lane/a/#', 't/lane/a'];
const LENGTH = 12;
const KEEP_BOTH = new Map([
  ['count', 'keep'],
  ['hook', 'keep'],
] as const);

function startConsumers(kv: Kv<string>, sim: SimCluster) {
  const [sent, errors]: [string[], unknown[]] = [[], []];
  const onError = (error: unknown) => void errors.push(error);
  const consumers = [
    kv.streams('lane/').consume('count', {
      apply: async ({ stream }, tx) =>
        tx.put(`t/${stream}`, `${Number((await tx.get(`t/${stream}`)) ?? 0) + 1}`),
      onError,
    }),
    kv.streams('lane/').consume('hook', {
      handle: ({ stream, position }) => sent.push(`${stream} ${position}`),
      onError,
    }),
  ] as const;
  const settle = async () => {
    for (const consumer of consumers) await waitForLag(sim, consumer);
  };
  return { consumers, sent, errors, settle };
}

/** Backs up `LENGTH` events, of which the consumers have got `delivered`. They then get the rest. */
function withBackup(delivered: number, play: (world: ReturnType<typeof build>) => Promise<void>) {
  return onQuietCluster({}, async (sim, kv) => {
    const stream = kv.stream<number>('lane/a');
    const earlier = startConsumers(kv, sim);
    for (const n of upTo(delivered)) await stream.append([n]);
    await earlier.settle();
    for (const consumer of earlier.consumers) await consumer.stop();
    for (const n of upTo(LENGTH).slice(delivered)) await stream.append([n]);
    const backups = new SimBackups(sim.world);
    await backups.take(kv);
    const world = build(sim, kv, await sim.connect(), backups);
    await world.settle();
    world.sent.length = 0;
    await play(world);
  });
}

function build(sim: SimCluster, kv: Kv<string>, operator: Kv<string>, { chain }: SimBackups) {
  /** Commits are written slowly, so that the consumers see each state between. */
  const restore = (overrides: Partial<RestoreJob> = {}, prefixes: string[] | null = TENANT) => {
    const job = selectPrefixes(chain, prefixes ?? undefined);
    return restoreInto(operator, chain, { ...job, onConflict: 'replace', ...overrides });
  };
  for (const { link } of connectionOf(operator).map.nodes) {
    const send = link.send.bind(link);
    link.send = (call) => {
      const [, position] = /#at\/(\d+)/.exec(Buffer.from(call.key).toString()) ?? [];
      if (position === undefined) return send(call);
      void sim.sleep(20 * Number(position)).then(() => send(call));
    };
  }
  return { sim, kv, restore, stream: kv.stream<number>('lane/a'), ...startConsumers(kv, sim) };
}

const DELETIONS: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
  deleted: (kv) => kv.stream('lane/a').delete(),
  'deleted and created again': async (kv) => {
    await kv.stream('lane/a').delete();
    await appendCommits(kv.stream('lane/a'), 1, 1);
  },
  'removed with all its keys': (kv) => kv.deletePrefix('stream/lane/a/#'),
  'removed and created again': async (kv) => {
    await kv.deletePrefix('stream/lane/a/#');
    await appendCommits(kv.stream('lane/a'), 1, 1);
  },
  extended: (kv) => appendCommits(kv.stream('lane/a'), 1, 1),
};

test.each(Object.entries(DELETIONS))(
  'the restore of a stream that was %s repeats no event, and skips no later one',
  (_, change) =>
    withBackup(LENGTH, async ({ kv, stream, restore, settle, sent, errors }) => {
      await change(kv);
      await settle();
      sent.length = 0;
      await restore();
      await stream.append([LENGTH]);
      await settle();
      expect(await eventsOf(stream.read())).toEqual(upTo(LENGTH + 1));
      expect([sent, errors]).toEqual([[`lane/a ${LENGTH}`], []]);
      expect(await kv.get('t/lane/a')).toBe(`${LENGTH + 1}`);
    }),
);

test('a restore that would repeat events is refused, and each consumer follows its option', () =>
  withBackup(5, async ({ kv, stream, restore, settle, sent }) => {
    await stream.delete();
    await settle();
    const before = await contentsOf(kv.namespace('stream/'));
    await expect(restore({ consumers: new Map([['count', 'rewind']]) })).rejects.toMatchObject({
      message: expect.stringMatching(/^the consumer "hook" may have got 7 restored events/),
      advice: expect.stringContaining('--keep-position hook'),
    });
    await expect(restore({ consumers: new Map([['typo', 'keep']]) })).rejects.toThrow('"typo"');
    expect(await contentsOf(kv.namespace('stream/'))).toEqual(before);
    await restore({
      consumers: new Map([
        ['count', 'rewind'],
        ['hook', 'keep'],
      ]),
    });
    await stream.append([LENGTH]);
    await settle();
    expect([sent, await kv.get('t/lane/a')]).toEqual([[`lane/a ${LENGTH}`], `${LENGTH + 1}`]);
  }));

test.each(['replace', 'refuse'] as const)(
  'if the positions were removed with the stream, a consumer that had lag needs an option (%s)',
  (onConflict) =>
    withBackup(5, async ({ kv, restore, settle, sent }) => {
      await kv.deletePrefix('stream/lane/a/#');
      await expect(restore({ onConflict }, ['stream/'])).rejects.toThrow('may have got 7');
      await restore({ onConflict, consumers: KEEP_BOTH }, ['stream/']);
      await settle();
      expect([sent, await kv.get('t/lane/a')]).toEqual([[], `${LENGTH}`]);
    }),
);

test('a consumer gets the restored events that it had missed, without an option', () =>
  withBackup(5, async ({ kv, stream, restore, settle, sent }) => {
    // As if the consumers had been down from the backup until after the deletion.
    for (const name of ['count', 'hook'])
      await kv.atomic(`stream/lane/a/#consumer/${name}`, (text = '') =>
        text.replace(`"position":${LENGTH}`, '"position":5'),
      );
    await stream.delete();
    await settle();
    await restore();
    await settle();
    expect([sent.length, await kv.get('t/lane/a')]).toEqual([LENGTH - 5, `${LENGTH}`]);
  }));

test('--missing does not end the pause of an interrupted --replace', () =>
  withBackup(5, async ({ kv, restore, settle, consumers: [count] }) => {
    const consumers = new Map([...KEEP_BOTH, ['count', 'rewind'] as const]);
    // The passes for consumers report no count, so this stops the pass that follows them.
    let hasPaused = false;
    const onKeys = (keys?: number) => {
      if (keys !== undefined && hasPaused) throw new Error('killed');
      hasPaused ||= keys === undefined;
    };
    await expect(restore({ consumers, onKeys })).rejects.toThrow('killed');
    await restore({ onConflict: 'keep' });
    expect((await count.status()).lastError?.message).toContain('with --replace');
    await restore({ consumers });
    await settle();
    expect([(await count.status()).failing, await kv.get('t/lane/a')]).toEqual([0, `${LENGTH}`]);
  }));

test('a restore of the whole cluster rewinds the consumers, even if no event changes', () =>
  withBackup(5, async ({ kv, restore, settle, sent }) => {
    await restore({}, null);
    await settle();
    expect([sent.length, await kv.get('t/lane/a')]).toEqual([LENGTH - 5, `${LENGTH}`]);
  }));

test('a consumer that began after the backup keeps its position, if it is told to', () =>
  withBackup(0, async ({ stream, restore, settle, sent }) => {
    await stream.delete();
    await expect(restore({}, ['stream/'])).rejects.toThrow('"count" may have got 12');
    await restore(
      {
        consumers: KEEP_BOTH,
      },
      ['stream/'],
    );
    await stream.append([LENGTH]);
    await settle();
    expect(sent).toEqual([`lane/a ${LENGTH}`]);
  }));

test.each(['replace', 'refuse'] as const)(
  'after an interrupted restore, only its stream waits, and the next one resumes it (%s)',
  (onConflict) =>
    withBackup(LENGTH, async ({ sim, kv, stream, restore, settle, sent, consumers }) => {
      await kv.deletePrefix('stream/lane/a/#');
      const isPaused = async () => (await consumers[1].status()).failing > 0;
      let hasPaused = false;
      const watching = (async () => {
        while (!(await isPaused())) await sim.sleep(1);
        hasPaused = true;
      })();
      const onKeys = () => {
        if (hasPaused) throw new Error('killed');
      };
      await expect(restore({ onConflict, onKeys })).rejects.toThrow('killed');
      await watching;
      await kv.stream('lane/b').append([0]);
      await settle();
      expect((await consumers[1].status()).lastError?.message).toContain('run it again');
      await restore({ onConflict });
      await stream.append([LENGTH]);
      await settle();
      expect(sent).toEqual(['lane/b 0', `lane/a ${LENGTH}`]);
      expect(await consumers[1].status()).toMatchObject({ failing: 0 });
    }),
);

test('a stream that the backup lacks is deleted with its checkpoints, and not delivered again', () =>
  withBackup(LENGTH, async ({ kv, restore, settle, sent }) => {
    await appendCommits(kv.stream('lane/b'), 1, 1, 1);
    await settle();
    await restore({}, ['stream/']);
    await settle();
    expect([sent.length, await kv.count('stream/lane/b/')]).toEqual([3, 0]);
  }));
