// Randomized checks of streams and consumers on a simulated cluster. laws.virtual.test.ts runs
// them. Each check returns the violations that it finds.

import { viewOf } from '../../../src/client/keys/view.js';
import { ConsumerKeys } from '../../../src/client/patterns/streams/consumers/consumer-keys.js';
import { readStatus } from '../../../src/client/patterns/streams/consumers/status.js';
import { StreamScope } from '../../../src/client/patterns/streams/stream-scope.js';
import type { Kv } from '../../../src/index.js';
import type { Link, NodeCall } from '../../../src/io/messages/link.js';
import type { Violation } from '../../sim/check/evidence.js';
import { createStream, type Stream } from '../../sim/world/seed.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';
import { startClient, injectRandomFault, type Client } from '../apps/sim-client.js';
import { eventsOf, writesKey } from './helpers.js';

export interface StreamRun {
  readonly seed: number;
  /**
   * Plants a defect: the calls of the trimmer, or of the consumers and producers, go through it.
   */
  readonly send?: (call: NodeCall, link: Link) => void;
}

const FAULTS = 6;

/** Runs `step` in a loop in a client's process, until `isOver`. */
export async function repeat(
  { process }: Client,
  isOver: () => boolean,
  step: () => Promise<unknown>,
) {
  while (!isOver()) {
    await step().catch(() => undefined);
    await new Promise<void>((resolve) => void process.timers.after(5, resolve));
  }
}

/**
 * Checks the law `positions-unique`: no position is acknowledged to two appends. Clients append in
 * three ways while another trims nearly everything. Some writes are delayed. Nodes and appenders
 * crash, pause and are cut off.
 */
export function checkTrimmedAppends({ seed, send }: StreamRun): Promise<Violation[]> {
  return withSimCluster(3, {}, async (sim) => {
    const random = createStream(seed, 'trims');
    const owners = new Map<number, string[]>();
    const appenders: Client[] = [];
    let isOver = false;
    const start = async (): Promise<void> => {
      const name = `a${seed}-${appenders.length}`;
      const client = await startClient(sim, name, (call, link) => {
        const isDelayed = writesKey(call, '#at/') && random.chance(0.1);
        if (isDelayed) void sim.sleep(100).then(() => link.send(call));
        else link.send(call);
      });
      const way = appenders.push(client) % 3;
      let count = 0;
      void repeat(
        client,
        () => isOver,
        async () => {
          const event = `${name}.${count++}`;
          const position = await appendOne(client.kv, way, event);
          if (position !== undefined)
            owners.set(position, [...(owners.get(position) ?? []), event]);
        },
      );
    };
    for (const _ of upTo(3)) await start();
    const trimmer = await startClient(sim, `t${seed}`, send);
    const trim = () => trimmer.kv.stream('s').trim({ keepLast: random.below(2) });
    void repeat(trimmer, () => isOver, trim);
    for (const _ of upTo(FAULTS)) {
      await sim.sleep(random.below(200));
      const heal = injectRandomFault(sim, random, random.pick(appenders), start);
      await sim.sleep(random.pick([10, 200]));
      await heal();
    }
    isOver = true;
    await sim.sleep(6_000);
    if (owners.size < 20) throw new Error(`only ${owners.size} appends have succeeded`);
    return [...owners]
      .filter(([, events]) => events.length > 1)
      .map(([position, events]) => ({
        law: 'positions-unique',
        key: `position ${position}`,
        problem: `was acknowledged to ${events.join(' and ')}`,
        entries: [],
      }));
  });
}

/**
 * Appends in a transaction (`way` 0), with `expected` (1) or without (2). Returns the event's
 * position, if it was appended.
 */
async function appendOne(kv: Kv<string>, way: number, event: string): Promise<number | undefined> {
  const stream = kv.stream('s');
  if (way === 0)
    return kv.transaction(async (tx) => {
      const expected = await stream.length();
      tx.append(stream, [event], { expected });
      return expected;
    });
  const expected = way === 1 ? await stream.length() : undefined;
  const { appended, length } = await stream.append([event], { expected });
  return appended ? length - 1 : undefined;
}

/**
 * Checks the law `applied-once`: a consumer applies each event once, in order. Three instances copy
 * each stream `in/X` to `out/in/X`, and the copies are compared at the end.
 *
 * Nodes and instances crash, pause for longer than the lease, and are cut off. Some streams are
 * deleted and created again. If the consumer had not caught up at a deletion, any prefix of the
 * deleted events is a correct copy.
 */
export function checkConsumers({ seed, send }: StreamRun): Promise<Violation[]> {
  return withSimCluster(3, {}, async (sim) => {
    const random = createStream(seed, 'consumers');
    const names = upTo(6).map((n) => `in/${n}`);
    const producer = await startClient(sim, `p${seed}`, send);
    const instances: Client[] = [];
    let active: Client | undefined;
    let [isOver, count] = [false, 0];
    const start = async (): Promise<void> => {
      const client = await startClient(sim, `c${seed}-${instances.length}`, send);
      instances.push(client);
      // Each prefix has its own lock, so two instances are active at once.
      client.kv.streams(instances.length === 1 ? 'in' : 'in/').consume('copy', {
        leaseMs: 300,
        async apply({ stream, event }, tx) {
          if (names.includes(stream)) active = client;
          await new Promise<void>((resolve) => void client.process.timers.after(5, resolve));
          tx.append(client.kv.stream(`out/${stream}`), [event]);
        },
        onError() {},
      });
    };
    const produce = () => producer.kv.stream(random.pick(names)).append([count++, count++]);
    void repeat(producer, () => isOver, produce);
    const reused = upTo(3).map((n) => new ReusedStream(producer.kv, `in/reused/${n}`, random));
    for (const stream of reused)
      void repeat(
        producer,
        () => isOver && stream.isIdleWithEvents,
        () => stream.step(),
      );
    for (const _ of upTo(3)) await start();
    for (const fault of upTo(FAULTS)) {
      active = undefined;
      await sim.until(() => active !== undefined);
      const victim = active as unknown as Client;
      if (fault % 2 === 0) victim.process.pause();
      const heal =
        fault % 2 === 0
          ? () => victim.process.resume()
          : injectRandomFault(sim, random, victim, start);
      await sim.sleep(fault % 2 === 0 ? 600 : random.pick([10, 400]));
      await heal();
    }
    isOver = true;
    if (reused.some(({ deleted }) => deleted.length < 2)) throw new Error('too few deletions');
    return compareCopies(sim, [...names.map((name) => ({ name, deleted: [] })), ...reused]);
  });
}

/** Appends to a stream, and now and then deletes it. A step that fails is repeated. */
class ReusedStream {
  readonly deleted: { readonly events: number[]; readonly hadLag: boolean }[] = [];
  #events: number[] = [];
  #count = 0;
  #length = 0;
  #pending: (() => Promise<void>) | undefined;

  constructor(
    private readonly kv: Kv<string>,
    readonly name: string,
    private readonly random: Stream,
  ) {}

  get isIdleWithEvents(): boolean {
    return this.#pending === undefined && this.#events.length > 0;
  }

  async step(): Promise<void> {
    const isDeletion = this.#events.length > 0 && this.random.chance(0.3);
    this.#pending ??= isDeletion ? await this.#planDeletion() : () => this.#append();
    await this.#pending();
    this.#pending = undefined;
  }

  async #append(): Promise<void> {
    const options = { expected: this.#events.length && this.#length };
    ({ length: this.#length } = await this.kv.stream(this.name).append([this.#count], options));
    this.#events.push(this.#count++);
  }

  async #planDeletion(): Promise<() => Promise<void>> {
    const { kv, name, random } = this;
    const keys = new ConsumerKeys(new StreamScope(viewOf(kv), { stream: name }), 'copy');
    const hasLag = async () => (await readStatus(keys, {})).lag > 0;
    let hadLag = await hasLag();
    for (let tries = random.pick([0, 20]); hadLag && tries > 0; tries--) hadLag = await hasLag();
    const remove = random.pick<() => Promise<unknown>>([
      () => kv.stream(name).delete(),
      () => kv.deletePrefix(`stream/${name}/#`),
      // Acts like a `deletePrefix` that was interrupted before it reached the checkpoints.
      () => kv.deletePrefix(`stream/${name}/#at`),
    ]);
    return async () => {
      await remove();
      this.deleted.push({ events: this.#events, hadLag });
      this.#events = [];
    };
  }
}

async function compareCopies(
  sim: SimCluster,
  streams: readonly Pick<ReusedStream, 'name' | 'deleted'>[],
): Promise<Violation[]> {
  const kv = await sim.connect();
  await sim.sleep(12_000);
  const violations: Violation[] = [];
  for (const { name, deleted } of streams) {
    const current = await eventsOf(kv.stream(name).read());
    const copies = await eventsOf(kv.stream(`out/${name}`).read());
    if (current.length === 0) throw new Error(`${name} has no events`);
    const earlier = deleted.flatMap(({ events, hadLag }) =>
      hadLag ? events.slice(0, events.filter((event) => copies.includes(event)).length) : events,
    );
    const expected = [...earlier, ...current].join();
    const problem = `had the events ${expected}, which were applied as ${copies.join()}`;
    if (expected !== copies.join())
      violations.push({ law: 'applied-once', key: name, problem, entries: [] });
  }
  return violations;
}
