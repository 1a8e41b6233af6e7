import { connectThrough } from '../../../src/client/connect-through.js';
import { textCodec } from '../../../src/client/api/codecs/codec.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { BatchOperation } from '../../../src/client/api/types/options.js';
import type { Counter, Lock } from '../../../src/client/api/types/linearizable.js';
import { KvError } from '../../../src/core/errors.js';
import { MAX_TTL_MS } from '../../../src/core/limits.js';
import { formatVersion, type Version } from '../../../src/core/records/version.js';
import { createSimLinker } from '../world/linker.js';
import { sendUnaryPut, type UnstampedPut } from '../world/unary-put.js';
import type { Added } from '../check/counter-watch.js';
import { SimProcess } from '../world/process.js';
import { optionsOf, RecordedClient, tokenOf, type Ask } from './recorded-client.js';
import type { Draft, Ended } from './recorder.js';
import type { Stream } from '../world/seed.js';
import type { World } from '../world/world.js';
import { transfer, TRANSFER_KEYS } from '../../features/transactions/transfers.js';

const BURST_MS = 30;

/** One process that uses the SDK, or the unary service, and writes down what it did and saw. */
export class SimClient extends RecordedClient {
  readonly process: SimProcess;
  /** Resolves when the workload ends. Never resolves if the process dies first. */
  done: Promise<void> = Promise.resolve();
  readonly #world: World;

  constructor(world: World, name: string, host: number, stream: Stream) {
    super(world, name, stream);
    this.#world = world;
    const clock = world.clockOf(host);
    this.process = new SimProcess(world.kernel, name, host, clock, stream);
  }

  /** Resolves when it is connected, however often it has to try. */
  async connect(members = this.#world.shape.members): Promise<void> {
    const { defect } = this.#world;
    const { process } = this;
    const linker = createSimLinker(this.#world, process, this.witness);
    const ports = {
      clock: process.clock,
      timers: process.timers,
      random: process.random,
      linker: defect?.linker?.(linker, process) ?? linker,
    };
    const endpoints = this.stream.shuffled(members).map((member) => member.address);
    while (this.kv === undefined) {
      try {
        this.kv = await connectThrough(
          { endpoints, codec: textCodec, trace: defect?.trace },
          ports,
        );
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        await this.pause(100);
      }
    }
  }

  pause(durationMs: number): Promise<void> {
    return new Promise((resolve) => {
      this.process.post(durationMs, resolve);
    });
  }

  think(): Promise<void> {
    return this.pause(this.stream.exponential(this.#world.shape.thinkMs));
  }

  /** Writes with an explicit version that is `agoMs` old, so it may arrive after newer writes. */
  async putLate(key: string, agoMs: number, ask: Ask): Promise<void> {
    const { level, zone = '' } = ask;
    const value = this.#world.nextToken();
    const started = { op: 'put', key, level, zone, value, foreignStamp: true } as const;
    const draft = this.begin(started);
    const version: Version = {
      wallMs: this.process.clock.wallMs() - Math.floor(agoMs),
      logical: this.stream.below(3),
      writerHi: this.stream.next(),
      writerLo: this.stream.next(),
    };
    await this.perform(draft, async () => {
      await this.connected().put(key, value, { ...optionsOf(ask), version });
      return this.written(draft, formatVersion(version));
    });
  }

  /** Keys from `gte` up to `lt`, in pages of `pageSize`. */
  async scan(gte: string, lt: string, reverse: boolean, pageSize: number, ask: Ask): Promise<void> {
    const { level, zone = '' } = ask;
    const draft = this.begin({ op: 'scan', key: '', level, zone, range: { gte, lt } });
    await this.perform(draft, async () => {
      const found = [];
      const options = { gte, lt, reverse, pageSize, ...optionsOf(ask) };
      for await (const entry of this.connected().scan(options)) {
        const version = formatVersion(entry.version);
        found.push({ key: entry.keyText, value: tokenOf(entry.value), version });
      }
      const keys = found.map(({ key }) => key);
      const ordered = reverse ? keys.toReversed() : keys;
      if (ordered.some((key, i) => i > 0 && key <= (ordered[i - 1] as string))) {
        this.#world.problem(`${this.name} scanned keys out of order: ${keys.join(' ')}`);
      }
      return { status: 'ok', found };
    });
  }

  /** Gets, puts and deletes of different keys in one call; each is an operation of the history. */
  async batch(
    items: readonly { readonly op: 'get' | 'put' | 'delete'; readonly key: string }[],
    ask: Ask,
  ): Promise<void> {
    const drafts = items.map(({ op, key }) => {
      if (op === 'put') return this.beginPut(key, ask);
      if (op === 'delete') return this.beginDelete(key, ask);
      return this.begin({ op, key, level: ask.level, zone: ask.zone ?? '' });
    });
    const operations = drafts.map<BatchOperation<string>>(({ started }) =>
      started.op === 'put'
        ? { type: 'put', key: started.key, value: started.value as string }
        : { type: started.op as 'get' | 'delete', key: started.key },
    );
    let results;
    try {
      results = await this.connected().batch(operations, optionsOf(ask));
    } catch (error) {
      for (const draft of drafts) this.end(draft, this.failure(draft, error));
      return;
    }
    for (const [i, result] of results.entries()) {
      const draft = drafts[i] as Draft;
      if (!result.ok) this.end(draft, this.failure(draft, result.error));
      else if (result.type === 'get') {
        const { entry } = result;
        this.end(
          draft,
          entry === undefined
            ? { status: 'ok', version: draft.answered ?? '' }
            : { status: 'ok', version: formatVersion(entry.version), value: tokenOf(entry.value) },
        );
      } else {
        this.end(draft, this.written(draft, formatVersion(result.written.version)));
      }
    }
  }

  /**
   * A unary write, which the node stamps. It is tried only once, since a retry could apply twice.
   */
  async putUnstamped(key: string, tombstone: boolean, ask: Ask): Promise<void> {
    const { level, zone = '' } = ask;
    const op = tombstone ? 'delete' : 'put';
    const value = tombstone ? undefined : this.#world.nextToken();
    const started = { op, key, level, zone, foreignStamp: true } as const;
    const draft = this.begin({ ...started, ...(value === undefined ? {} : { value }) });
    const message: UnstampedPut = {
      key: Buffer.from(key),
      value: value === undefined ? undefined : Buffer.from(value),
      level: ask.level,
      zone: ask.zone ?? '',
      onStamp: (version) => draft.stamps.add(version),
    };
    draft.attempts = 1;
    const node = this.stream.pick(this.#world.nodes.slice(0, this.#world.shape.nodes));
    await this.perform(draft, async () => {
      const { code, outcome, version } = await sendUnaryPut(
        this.process,
        node,
        message,
        ask.timeoutMs ?? 3_000,
      );
      if (code !== undefined) return { status: outcome === 'none' ? 'fail' : 'unknown', code };
      const [stamp] = draft.stamps;
      return this.written(draft, version ?? (stamp as string));
    });
  }

  /** Takes the one lock of the simulation if it can within `waitMs`. */
  async lock(ttlMs: number, waitMs: number): Promise<Lock | undefined> {
    try {
      // The prefix `lin/` tells the checker that Paxos rounds write this key.
      const lock = await this.connected().namespace('lin/').lock('jobs', { ttlMs, waitMs });
      this.#world.locks.taken(this.name, lock);
      return lock;
    } catch (error) {
      if (error instanceof KvError) return undefined;
      throw error;
    }
  }

  /** The counter that all clients share. Paxos rounds write it, so it has the prefix `lin/`. */
  get counter(): Counter {
    return this.connected().namespace('lin/').counter('visits');
  }

  /** Adds to the counter, with `atomic` if `isAtomic`. Queries half of the unknown outcomes. */
  async add(delta: number, isAtomic: boolean, timeoutMs: number): Promise<void> {
    const ended = this.#world.counters.begins(this.name, delta);
    try {
      if (isAtomic) {
        const kv = this.connected().namespace('lin/');
        const change = (sum = '0'): string => `${Number(sum) + delta}`;
        const { value } = await kv.atomic('visits', change, { timeoutMs });
        ended({ kind: 'counted', sum: Number(value) });
      } else {
        // So long that no clock jump makes the counter expire.
        const ttlMs = delta % 2 === 0 ? MAX_TTL_MS : undefined;
        ended({ kind: 'counted', sum: await this.counter.add(delta, { timeoutMs, ttlMs }) });
      }
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      ended(error.outcome === 'none' ? { kind: 'never' } : await this.#askAfter(error.requestId));
    }
  }

  async #askAfter(requestId: string | undefined): Promise<Added> {
    if (requestId === undefined || this.stream.chance(0.5)) return { kind: 'unknown' };
    const outcome = await this.connected()
      .outcome(requestId, { timeoutMs: 3_000 })
      .catch(() => undefined);
    if (outcome === undefined || outcome.result === 'forgotten') return { kind: 'unknown' };
    return { kind: outcome.result === 'applied' ? 'counted' : 'never' };
  }

  transfer(withPlain: boolean): Promise<void> {
    const timeoutMs = this.stream.pick([20, 100, 400, 1_000, 3_000, 3_000]);
    return transfer(
      this.#world.transactions,
      this.#withOwnCoordinator(timeoutMs),
      this.stream,
      withPlain,
    );
  }

  /**
   * Makes a request on the shared hot key. Clients start together, so their requests share rounds.
   */
  async useOneKey(timeoutMs: number): Promise<void> {
    await this.pause(BURST_MS - (this.#world.kernel.nowMs % BURST_MS) + this.stream.between(0, 2));
    const kv = this.#withOwnCoordinator(timeoutMs).with({ consistency: 'LINEARIZABLE' });
    return this.#world.oneKey.step(kv, this.stream);
  }

  /** A get, put or delete of the key that only this client uses. */
  useOwnKey(timeoutMs: number): Promise<void> {
    return this.#world.pipelines.call(this.connected(), this.stream, timeoutMs);
  }

  writePair(): Promise<void> {
    return this.#world.writePairs.step(this.#withOwnCoordinator(1_000), this.stream);
  }

  writeWeakly(): Promise<void> {
    const { weakWrites, kernel, shape } = this.#world;
    // The zone selects the coordinator, so that rounds of different nodes compete.
    const kv = this.connected().with({ timeoutMs: 30, zone: this.stream.pick(shape.members).zone });
    return weakWrites.step(kv, this.stream, kernel);
  }

  /**
   * If all clients preferred the same coordinator, coordinators would compete only after faults. So
   * in odd seeds each client prefers a zone.
   */
  #withOwnCoordinator(timeoutMs: number): Kv<string> {
    const { seed, members } = this.#world.shape;
    const zone = seed % 2 === 1 ? members[this.process.host % members.length]?.zone : undefined;
    return this.connected().with({ timeoutMs, ...(zone === undefined ? {} : { zone }) });
  }

  /** Whether a transaction over all keys of the transfers commits. */
  async transferAll(): Promise<boolean> {
    const { transactions } = this.#world;
    const checks = await transactions.snapshot(this.connected(), TRANSFER_KEYS);
    if (checks !== undefined) await transactions.commit(this.connected(), checks, TRANSFER_KEYS);
    return transactions.steps.at(-1)?.version !== undefined;
  }

  /** Crashes this client, and starts another in its place. */
  die(): void {
    this.crash();
    this.#world.replaceClient(this);
  }

  crash(): void {
    this.process.say('is killed');
    this.process.kill(this.stream.chance(0.5));
  }

  protected override end(draft: Draft, ended: Ended): void {
    super.end(draft, ended);
    const { trace } = this.#world.kernel;
    if (trace.textual) {
      const { op, key, level } = draft.started;
      const outcome = [ended.status, ended.code, ended.version, ended.value].filter(Boolean);
      this.process.say(`#${draft.index} ${op} ${key} ${level}: ${outcome.join(' ')}`);
    }
  }
}
