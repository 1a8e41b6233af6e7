// A randomized check of everything that can happen to a stream at once. Clients append in all ways,
// delete, trim, redact, save snapshots and read, beside a consumer and faults. Their history is then
// compared with the laws in `History`. laws.virtual.test.ts runs it.

import {
  KvError,
  StreamConflictError,
  StreamReplacedError,
  StreamTrimmedError,
  type Kv,
  type Stream,
  type StreamEvent,
  type StreamReadOptions,
  type StreamSnapshot,
} from '../../../src/index.js';
import type { Violation } from '../../sim/check/evidence.js';
import { createStream, type Stream as Random } from '../../sim/world/seed.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { all, upTo } from '../../support/shared-store.js';
import { injectRandomFault, startClient, type Client } from '../apps/sim-client.js';
import { delayIntents, waitForLag, writesKey } from './helpers.js';
import { repeat, type StreamRun } from './laws.js';

export interface ModelRun extends StreamRun {
  /** Plants a defect: replaces `stream.delete`. */
  readonly remove?: (kv: Kv<string>) => Promise<unknown>;
  /** Plants a defect: replaces `stream.saveSnapshot`. */
  readonly save?: (kv: Kv<string>, snapshot: StreamSnapshot<string>) => Promise<unknown>;
}

const FAULTS = 8;
/** A call that has failed, or whose client was killed, has no effect later than this. */
const SETTLING_MS = 600;

/** An event that a client has appended or read. */
interface Fact {
  readonly event: string;
  readonly position: number;
  readonly cursor: string | undefined;
}

/** A deletion or a trim. */
interface Removal {
  readonly client: Client;
  readonly beganMs: number;
  settledMs: number;
  /** It removes no event from this position on. */
  oldest: number;
  /** When a deletion has returned with success. */
  deletedMs?: number;
}

/** What the clients have done and seen. Events are unique, and a redaction only adds a `*`. */
class History {
  readonly violations: Violation[] = [];
  readonly facts: Fact[] = [];
  readonly removals: Removal[] = [];
  /** By event, when its append began. */
  readonly sentMs = new Map<string, number>();
  readonly refused = new Set<string>();
  /** The first fact of each event, which for a transaction may lack the position. */
  readonly known = new Map<string, { learnedMs: number; position: number | undefined }>();
  readonly #owners = new Map<number, string>();

  constructor(readonly sim: SimCluster) {}

  report(law: Violation['law'], problem: string): void {
    this.violations.push({ law, key: 's', problem, entries: [] });
  }

  /** `positions-unique`: each position has one event, and each event one position. */
  learn(stored: string, position?: number, cursor?: string): void {
    const [event, learnedMs] = [stored.replaceAll('*', ''), this.sim.wallMs];
    const known = this.known.get(event) ?? { learnedMs, position };
    this.known.set(event, known);
    if (position === undefined) return;
    const owner = this.#owners.get(position) ?? event;
    if (owner !== event || (known.position ??= position) !== position)
      this.report('positions-unique', `${event} is at ${position}, as is ${owner}, or elsewhere`);
    this.#owners.set(position, event);
    this.facts.push({ event, position, cursor });
  }

  /** `deletions-final`: `what` must not involve an event that was deleted before `beganMs`. */
  checkNotDeleted(event: string, beganMs: number, what: string): void {
    const learnedMs = this.known.get(event.replaceAll('*', ''))?.learnedMs ?? Infinity;
    const isLater = (each: Removal) =>
      each.beganMs > learnedMs && (each.deletedMs ?? Infinity) < beganMs;
    if (this.removals.some(isLater)) this.report('deletions-final', `${what}: ${event} is deleted`);
  }

  /** `appends-kept`: a complete read lacks an earlier event only if a later call has removed it. */
  checkComplete(events: StreamEvent<string>[], beganMs: number, from: number, end: number): void {
    const seen = new Set(events.map(({ event }) => event.replaceAll('*', '')));
    const lowest = Math.min(...events.map(({ position }) => position));
    for (const [event, { learnedMs, position }] of this.known) {
      const isInRange =
        position === undefined
          ? end - from === Infinity && from === 0
          : from <= position && position < end;
      if (learnedMs >= beganMs || !isInRange || seen.has(event)) continue;
      const sentMs = this.sentMs.get(event) as number;
      const mayRemove = (each: Removal) =>
        each.settledMs >= sentMs && each.oldest > (position ?? 0);
      if ((position ?? 0) > lowest || !this.removals.some(mayRemove))
        this.report('appends-kept', `a read lacks ${event} at ${position}`);
    }
  }

  /** `clean-run`: a call may fail only for a fault, or for what another call has done. */
  checkError(error: unknown): void {
    const isExplained =
      error instanceof StreamTrimmedError ||
      error instanceof StreamConflictError ||
      (error instanceof StreamReplacedError &&
        /before its deletion|no longer has/.test(error.message)) ||
      (error instanceof KvError &&
        (error.code !== 'INVALID_ARGUMENT' || error.field === 'snapshot'));
    if (!isExplained) this.report('clean-run', String((error as Error).stack));
  }
}

/** Makes random calls on the stream `s` from one client. */
class Worker {
  readonly #stream: Stream<string, string>;

  constructor(
    private readonly client: Client,
    private readonly history: History,
    private readonly random: Random,
    private readonly defects: Pick<ModelRun, 'remove' | 'save'>,
  ) {
    this.#stream = client.kv.stream('s');
  }

  get #nowMs(): number {
    return this.history.sim.wallMs;
  }

  step(): Promise<unknown> {
    const { history, random } = this;
    // The call uses the position of a recent event, or of one that may be long deleted.
    const fact = random.pick(history.facts.slice(-random.pick([1, 4, 40])));
    const calls = [
      ...upTo(7).map((way) => () => this.#append(way, fact)),
      () => this.#delete(),
      () => this.#trim(fact),
      () => this.#use(fact, 'snapshot', () => this.#saveSnapshot(fact)),
      () => this.#use(fact, 'redact', () => this.#stream.redact(fact.position, `${fact.event}*`)),
      () => this.#loadSnapshot(),
      () => this.read({ reverse: random.chance(0.5) }),
      () => this.#readPage(fact),
      () => this.#watch(fact),
    ];
    return random
      .pick<() => Promise<unknown>>(calls)()
      .catch((error: unknown) => history.checkError(error));
  }

  async read(options: StreamReadOptions, from = 0, end = Infinity): Promise<string[]> {
    const beganMs = this.#nowMs;
    const events = await this.#take(this.#stream.read(options), options.reverse ? -1 : 1);
    if (events.length !== options.limit) this.history.checkComplete(events, beganMs, from, end);
    return events.map(({ event }) => event.replaceAll('*', ''));
  }

  /** Runs a call that must fail if the event of `fact` is deleted. */
  async #use(fact: Fact, what: string, call: () => Promise<unknown>): Promise<void> {
    const beganMs = this.#nowMs;
    if ((await call()) !== false) this.history.checkNotDeleted(fact.event, beganMs, what);
  }

  async #append(way: number, fact: Fact): Promise<void> {
    const { history, random } = this;
    const [{ kv }, stream, beganMs] = [this.client, this.#stream, this.#nowMs];
    const events = upTo(1 + random.below(3)).map((n) => `e${history.sentMs.size + n}`);
    for (const event of events) history.sentMs.set(event, beganMs);
    const expected =
      way < 2
        ? undefined
        : random.pick([0, fact.position + 1, way > 4 ? undefined : await stream.length()]);
    let result: { readonly appended: boolean; readonly length?: number };
    if (way < 4) result = await stream.append(events, { expected });
    else if (way === 4) {
      const options = { expected, id: events[0] };
      result = await stream.append(events, options);
      // After a deletion, `expected: 0` would match again.
      const repeated = result.appended && expected !== 0 && (await stream.append(events, options));
      if (repeated && (!repeated.appended || repeated.length !== result.length))
        history.report('appends-kept', `the repeat of ${events[0]} has another result`);
    } else if (way === 5) {
      const { committed } = await kv.transaction().append(stream, events, { expected }).commit();
      result = { appended: committed };
    } else {
      await kv.transaction((tx) => tx.append(stream, events, { expected }));
      result = { appended: true };
    }
    if (!result.appended) return events.forEach((event) => history.refused.add(event));
    const start =
      result.length === undefined ? expected || undefined : result.length - events.length;
    if (expected && start !== expected)
      history.report('positions-unique', `${events[0]} ignored expected`);
    if (expected === fact.position + 1) history.checkNotDeleted(fact.event, beganMs, 'expected');
    for (const [n, event] of events.entries())
      history.learn(event, start === undefined ? start : start + n);
  }

  /** Records a call that may remove the events before `oldest`. */
  async #recordRemoval(oldest: number, call: (removal: Removal) => Promise<void>): Promise<void> {
    const removal = { client: this.client, beganMs: this.#nowMs, settledMs: Infinity, oldest };
    this.history.removals.push(removal);
    await call(removal).finally(() => (removal.settledMs = this.#nowMs + SETTLING_MS));
    removal.settledMs = this.#nowMs;
  }

  #delete(): Promise<void> {
    return this.#recordRemoval(Infinity, async (removal) => {
      await (this.defects.remove?.(this.client.kv) ?? this.#stream.delete());
      removal.deletedMs = this.#nowMs;
    });
  }

  #trim({ position }: Fact): Promise<void> {
    const rule = this.random.pick([
      { before: position },
      { keepLast: 0 },
      { keepLast: 3 },
      { olderThanMs: 50 },
    ]);
    return this.#recordRemoval(rule.before ?? Infinity, async (removal) => {
      removal.oldest = Math.min(removal.oldest, (await this.#stream.trim(rule)).oldest);
    });
  }

  #saveSnapshot({ event, position }: Fact): Promise<unknown> {
    const snapshot = { state: event, length: position + 1 };
    return this.defects.save?.(this.client.kv, snapshot) ?? this.#stream.saveSnapshot(snapshot);
  }

  async #loadSnapshot(): Promise<void> {
    const beganMs = this.#nowMs;
    const snapshot = await this.#stream.loadSnapshot();
    if (snapshot) this.history.checkNotDeleted(snapshot.state, beganMs, 'loadSnapshot');
  }

  #readPage(fact: Fact): Promise<void> {
    const { position, cursor } = fact;
    const limit = this.random.pick([undefined, 2]);
    const [options, from, end] = this.random.pick<[StreamReadOptions, number, number]>([
      [{ from: position }, position, Infinity],
      [cursor ? { cursor } : { from: position + 1 }, position + 1, Infinity],
      [{ reverse: true, from: position }, 0, position + 1],
      [{ reverse: true, ...(cursor ? { cursor } : { before: position }) }, 0, position],
    ]);
    return this.#use(fact, JSON.stringify(options), () =>
      this.read({ ...options, limit }, from, end),
    );
  }

  async #watch(fact: Fact): Promise<void> {
    const controller = new AbortController();
    this.client.process.timers.after(40, () => controller.abort());
    const { position, cursor } = fact;
    const start = this.random.pick([{}, cursor ? { cursor } : { from: position + 1 }]);
    const events = this.#stream.watch({ ...start, signal: controller.signal });
    const take = () => this.#take(events, 1, 2);
    await (Object.keys(start).length > 0 ? this.#use(fact, 'watch', take) : take());
  }

  /** Checks each event as it arrives, because the iteration may fail later. */
  async #take(source: AsyncIterable<StreamEvent<string>>, step: number, limit = Infinity) {
    const { history } = this;
    const [beganMs, events] = [this.#nowMs, [] as StreamEvent<string>[]];
    for await (const next of source) {
      history.checkNotDeleted(next.event, beganMs, 'read');
      history.learn(next.event, next.position, next.cursor);
      if (next.position !== (events.at(-1)?.position ?? next.position - step) + step)
        history.report('appends-kept', `a read has skipped to ${next.position}`);
      if (events.push(next) === limit) break;
    }
    return events;
  }
}

export function checkModel({ seed, send, ...defects }: ModelRun): Promise<Violation[]> {
  return withSimCluster(3, {}, async (sim) => {
    const random = createStream(seed, 'stream model');
    const history = new History(sim);
    const clients: Client[] = [];
    const kv = await sim.connect();
    let isOver = false;
    // With every other seed, scans see transactions half applied.
    if (seed % 2 === 0)
      delayIntents(
        () => random.chance(0.1),
        () => sim.sleep(random.below(30)),
      );
    const consume = (own: Kv<string>) =>
      own.stream<string>('s').consume('c', {
        leaseMs: 300,
        apply: ({ position, event }, tx) => tx.append(own.stream('applied'), [{ position, event }]),
        onError: (error) => history.checkError(error),
      });
    const start = async (): Promise<void> => {
      const client = await startClient(sim, `w${seed}-${clients.length}`, (call, link) => {
        const pass = () => (send ? send(call, link) : link.send(call));
        if (writesKey(call, 's/#') && random.chance(0.15))
          void sim.sleep(random.below(60)).then(pass);
        else pass();
      });
      clients.push(client);
      consume(client.kv);
      const worker = new Worker(client, history, random, defects);
      void repeat(
        client,
        () => isOver,
        () => worker.step(),
      );
    };
    // The consumer gets its checkpoint first, so that it must account for every event.
    history.sentMs.set('first', 0);
    await kv.stream('s').append(['first']);
    history.learn('first', 0);
    const first = consume(kv);
    await waitForLag(sim, first);
    await first.stop();
    for (const _ of upTo(5)) await start();
    for (const _ of upTo(FAULTS)) {
      await sim.sleep(100 + random.below(300));
      const victim = random.pick(clients.slice(-5));
      const heal = injectRandomFault(sim, random, victim, () => {
        for (const removal of history.removals)
          if (removal.client === victim)
            removal.settledMs = Math.min(removal.settledMs, sim.wallMs + SETTLING_MS);
        return start();
      });
      await sim.sleep(random.pick([10, 200]));
      await heal();
    }
    isOver = true;
    await sim.sleep(6_000);
    if (history.violations.length > 0) return history.violations;
    const deletions = history.removals.filter(({ deletedMs }) => deletedMs).length;
    if (deletions < 3 || history.known.size < 30) throw new Error('too few calls have succeeded');
    const reader = new Worker({ ...(clients[0] as Client), kv }, history, random, {});
    const left = await reader.read({});
    await using last = consume(kv);
    await waitForLag(sim, last);
    await checkApplied(kv, history, left, (await last.status()).missed);
    for (const event of history.refused)
      if (history.known.has(event))
        history.report('appends-kept', `${event} was refused, but stored`);
    return history.violations;
  });
}

/** `applied-once`: each event is either applied, in order, or counted as missed. */
async function checkApplied(kv: Kv<string>, history: History, left: string[], missed: number) {
  const applied = await all(kv.stream<StreamEvent<string>>('applied').read());
  let previous = -1;
  for (const { position, event } of applied.map((each) => each.event)) {
    if (position <= previous) history.report('applied-once', `${position} follows ${previous}`);
    history.learn(event, (previous = position));
  }
  const events = new Set(applied.map(({ event }) => event.event.replaceAll('*', '')));
  for (const event of left)
    if (!events.has(event)) history.report('applied-once', `${event} was skipped`);
  const { deletions } = JSON.parse((await kv.get('stream/s/#at-oldest')) as string) as {
    deletions: number;
  };
  const total = (await kv.stream('s').length()) - deletions;
  if (applied.length + missed !== total || total < history.known.size)
    history.report('applied-once', `${applied.length} applied and ${missed} missed of ${total}`);
}
