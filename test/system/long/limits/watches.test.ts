import { setTimeout as sleep } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { connect, type Kv } from '../../../../src/index.js';
import { openUnaryClient } from '../../../../src/wire/client/unary-client.js';
import { builtLatest, kvctlOf } from '../../../released/checkout.js';
import { loadModule } from '../../../released/releases.js';
import { eventually } from '../../../support/eventually.js';
import { ROOT } from '../../../support/paths.js';
import { type NodeProcess, ProcessCluster } from '../../../support/process-cluster.js';

const MAX_WATCHES = 8_192;
const WITHIN_MS = 120_000;

/** One watch for each user, and the last value and token that it has delivered. */
class UserWatches {
  readonly tokens: string[] = [];
  readonly #values: (string | undefined)[];
  readonly #resolvedMs: number[];
  readonly #stop = new AbortController();
  readonly #errors: unknown[] = [];
  /** How often a watch had to start over, because it could not resume from its position. */
  resets = 0;

  /** `from` has each user's starting point: a token, or `everything`. */
  constructor(kv: Kv<string>, from: readonly string[]) {
    this.#values = from.map(() => undefined);
    this.#resolvedMs = from.map(() => 0);
    for (const [user, token] of from.entries())
      this.#follow(kv, user, token).catch((error: unknown) => this.#errors.push(error));
  }

  static open(kv: Kv<string>, count: number): UserWatches {
    return new UserWatches(
      kv,
      Array.from({ length: count }, () => 'everything'),
    );
  }

  /** Waits until every watch has delivered all writes up to now. */
  async catchUp(): Promise<void> {
    const nowMs = Date.now();
    const isDone = () => this.#errors.length > 0 || this.#resolvedMs.every((atMs) => atMs > nowMs);
    await eventually('all watches have caught up', isDone, WITHIN_MS);
    expect(this.#errors).toEqual([]);
  }

  async expectDelivery(writer: Kv<string>, value: string): Promise<void> {
    await writer.putMany(
      this.#values.map((_, user) => [`user/${user}/state`, value] as const),
      { timeoutMs: 60_000 },
    );
    await this.catchUp();
    expect(new Set(this.#values)).toEqual(new Set([value]));
  }

  close(): void {
    this.#stop.abort();
  }

  async #follow(kv: Kv<string>, user: number, from: string): Promise<void> {
    const { signal } = this.#stop;
    for await (const change of kv.watch({ prefix: `user/${user}/`, from, signal })) {
      if (change.type === 'put') this.#values[user] = change.value;
      else if (change.type === 'resolved') this.#resolvedMs[user] = change.atMs;
      else if (change.type === 'reset') this.resets++;
      this.tokens[user] = change.token;
    }
  }
}

async function watchesOn({ endpoint }: NodeProcess): Promise<number> {
  const client = openUnaryClient(endpoint, { timeoutMs: 10_000 });
  const { watches } = await client.status().finally(() => client.close());
  return watches?.calls ?? 0;
}

/** Rejects if a put, get or scan of `kv` fails before `work` is done. */
async function expectServiceDuring(kv: Kv<string>, work: Promise<void>): Promise<void> {
  const done = work.then(
    () => true,
    () => true,
  );
  do {
    await kv.put('other/key', 'value');
    expect(await kv.get('other/key')).toBe('value');
    expect(await kv.count('other/')).toBe(1);
  } while (!(await Promise.race([done, sleep(20, false)])));
  await work;
}

test('a connection can have 8,192 watches, which survive a kill and a restart without hurting other clients', async () => {
  await using cluster = await ProcessCluster.start(3);
  const { endpoints, nodes } = cluster;
  await using kv = await connect({ endpoints });
  await using other = await connect({ endpoints });
  const users = UserWatches.open(kv, MAX_WATCHES);
  // A cached copy needs one more watch.
  await expect(kv.cached()).rejects.toMatchObject({
    code: 'OVERLOADED',
    message: expect.stringContaining('8192 watches, which is the limit'),
  });
  await expectServiceDuring(other, users.catchUp());
  await users.expectDelivery(other, 'opened');

  let counts: number[] = [];
  await eventually('the nodes report all watches', async () => {
    counts = await Promise.all(nodes.map(watchesOn));
    return counts.reduce((sum, count) => sum + count) === MAX_WATCHES;
  });
  // Kill the node that serves the most watches.
  await nodes[counts.indexOf(Math.max(...counts))]?.stop('SIGKILL');
  await expectServiceDuring(other, users.catchUp());
  await users.expectDelivery(other, 'after a kill');
  expect(users.resets).toBe(MAX_WATCHES);

  await Promise.all(nodes.map((node) => node.stop('SIGKILL')));
  for (const node of nodes) node.launch();
  await cluster.ready();
  await expectServiceDuring(other, users.catchUp());
  await users.expectDelivery(other, 'after a restart');

  users.close();
  for (const node of nodes)
    await eventually(`${node.id} is idle`, async () => (await watchesOn(node)) === 0);
  // The connection has room for a watch again.
  await using again = await kv.cached({ prefix: 'other/' });
  expect(again.size).toBe(1);
});

test.each(['this', 'the earlier'])(
  'on nodes of %s release, the SDKs of both releases resume a watch from the tokens of the other',
  async (release) => {
    const checkout = builtLatest();
    const sdk = await loadModule<{ connect: typeof connect }>(checkout, 'src/index.js');
    await using cluster = await ProcessCluster.start(
      3,
      [],
      kvctlOf(release === 'this' ? ROOT : checkout),
    );
    await using current = await connect({ endpoints: cluster.endpoints });
    await using earlier = await sdk.connect({ endpoints: cluster.endpoints });
    let users = UserWatches.open(current, 50);
    await users.expectDelivery(current, 'first');
    for (const [i, kv] of [earlier, current].entries()) {
      await users.catchUp();
      users.close();
      users = new UserWatches(kv, users.tokens);
      await users.expectDelivery(current, `${i}`);
      expect(users.resets).toBe(0);
    }
  },
);
