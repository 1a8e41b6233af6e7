import type { CallSignal } from '../../../src/core/cancellation.js';
import { connectThrough } from '../../../src/client/connect-through.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { formatVersion } from '../../../src/core/records/version.js';
import { decodeResumeToken } from '../../../src/core/watch/resume-token.js';
import type { Link, Linker, NodePage, PageRequest } from '../../../src/io/messages/link.js';
import { eventOf, type WatchEvent, type WatchLog } from '../../sim/check/watches.js';
import { createSimLinker } from '../../sim/world/linker.js';
import { SimProcess, START_WALL_MS } from '../../sim/world/process.js';
import { tokenOf } from '../../sim/clients/recorded-client.js';
import { createStream, type Stream } from '../../sim/world/seed.js';
import type { World } from '../../sim/world/world.js';

const CATCH_UP_WITHIN_MS = 60_000;
/** The fault `drift` changes the speed of a clock by less than this. */
const MAX_DRIFT_RATE = 0.06;
const CONNECT_WITHIN_MS = 60_000;

/**
 * Connects the SDK from the simulated client machine. Every request for a page goes through `scan`,
 * which can record, delay or fail it.
 */
export function connectTo(
  world: World,
  name: string,
  scan: (link: Link, ...call: Parameters<Link['fetchPage']>) => ReturnType<Link['fetchPage']>,
): Promise<Kv<string>> {
  const host = world.shape.nodes;
  const process = new SimProcess(
    world.kernel,
    name,
    host,
    world.clockOf(host),
    createStream(world.shape.seed, name),
  );
  const inner = createSimLinker(world, process);
  const linker: Linker = {
    open(...to) {
      const link = inner.open(...to);
      return {
        endpoint: link.endpoint,
        get welcome() {
          return link.welcome;
        },
        send: (call) => link.send(call),
        cancel: (call) => link.cancel(call),
        fetchPage: (...call) => scan(link, ...call),
        ping: (timeoutMs) => link.ping(timeoutMs),
        close: (graceMs) => link.close(graceMs),
      };
    },
  };
  const { clock, timers, random } = process;
  const endpoints = world.shape.members.map(({ address }) => address);
  return connectThrough(
    { endpoints, connectTimeoutMs: CONNECT_WITHIN_MS },
    { clock, timers, random, linker },
  );
}

/**
 * Watches a prefix throughout a simulated run, and records the events for the checks. To exercise
 * more code in less time, it uses small pages, fails some calls at random, and often leaves its
 * watch and resumes from the last token.
 */
export class SimWatcher implements WatchLog {
  readonly prefix: string;
  readonly events: WatchEvent[] = [];
  scanned: WatchLog['scanned'];
  readonly #stream: Stream;
  readonly #ended = new AbortController();
  #kv!: Kv<string>;
  #resolvedMs = 0;

  constructor(
    private readonly world: World,
    private readonly name: string,
  ) {
    this.#stream = createStream(world.shape.seed, `${name} chooses`);
    // A watch's reads repair replicas. So some watchers take a narrow prefix, which leaves keys
    // that the nodes must repair by themselves.
    const narrow = world.shape.keyGroups ? ['key/{0}/', 'key/{1', 'lin/{t}'] : ['key/0'];
    this.prefix = this.#stream.pick(['', '', 'key/', ...narrow, 'lin/', 'mix/']);
  }

  /**
   * Starts watching. With `neighbor`, it uses that watcher's connection, so that both share polls.
   */
  async start(neighbor?: SimWatcher): Promise<void> {
    this.#kv = neighbor
      ? neighbor.#kv
      : await connectTo(this.world, this.name, (...call) => this.#scan(...call));
    this.#follow().catch((error: unknown) => {
      if (!this.#ended.signal.aborted)
        this.world.problem(`${this.name} was thrown ${String(error)}`);
    });
  }

  /** Whether the watcher's connection has learned of this member. */
  knowsMember(id: string): boolean {
    return this.#kv.cluster().members.some((member) => member.id === id);
  }

  /**
   * Call this after the last write. It scans the prefix, for comparison with the events, and waits
   * until the watch has a later resolved timestamp.
   */
  async finish(): Promise<void> {
    const { world } = this;
    // If the only node has a damaged record, neither a scan nor a watch can get past that record.
    if (world.nodes.length > 1 || !world.isAbstaining()) {
      const scanned = [];
      for await (const entry of this.#kv.scan({ prefix: this.prefix, timeoutMs: 30_000 }))
        scanned.push(entry);
      const sinceMs = world.kernel.nowMs;
      while (this.#resolvedMs < sinceMs && world.kernel.nowMs < sinceMs + CATCH_UP_WITHIN_MS)
        await world.kernel.sleep(50);
      if (this.#resolvedMs < sinceMs) world.problem(`${this.name} gets no resolved timestamp`);
      this.scanned = scanned.map(({ keyText, value, version, expiresAtMs = Infinity }) => ({
        key: keyText,
        value: tokenOf(value),
        version: formatVersion(version),
        mayBeGone: expiresAtMs <= START_WALL_MS + world.kernel.nowMs + this.#worstErrorMs,
      }));
    }
    this.#ended.abort();
  }

  async #follow(): Promise<void> {
    const { signal } = this.#ended;
    for (let from = 'everything'; ;) {
      for await (const change of this.#kv.watch({ prefix: this.prefix, from, signal })) {
        const event = eventOf(change, START_WALL_MS);
        this.events.push(event);
        if (event.type === 'reset') this.#resolvedMs = 0;
        if (event.type === 'resolved') this.#resolvedMs = event.atMs;
        const { trace, nowMs } = this.world.kernel;
        if (trace.textual) trace.say(nowMs, this.name, `gets ${JSON.stringify(event)}`);
        from = change.token;
        if (this.#isHealed || !this.#stream.chance(0.03)) continue;
        if (this.#stream.chance(0.1)) from = 'everything';
        break;
      }
    }
  }

  async #scan(
    link: Link,
    request: PageRequest,
    signal?: CallSignal,
  ): ReturnType<Link['fetchPage']> {
    if (request.kind !== 'watch' && request.kind !== 'group-poll')
      return link.fetchPage(request, signal);
    let { limit } = request;
    if (!this.#isHealed) {
      await this.world.kernel.sleep(this.#stream.pick([0, 0, 100, 600]));
      if (this.#stream.chance(0.1))
        return { kind: 'failure', code: 'UNAVAILABLE', outcome: 'none', message: 'by chance' };
      limit = this.#stream.pick([2, 6, limit]);
    }
    const page = await link.fetchPage({ ...request, limit }, signal);
    return page.kind === 'page'
      ? { ...page, resolvedMs: this.#trueTimeOf(page, request, link) }
      : page;
  }

  /**
   * Converts a page's resolved timestamp from the node's clock, which may be wrong, to true time,
   * rounding down. The check `watch-resolved` then needs no tolerance for wrong clocks.
   */
  #trueTimeOf({ resolvedMs = 0, reset }: NodePage, request: PageRequest, link: Link): number {
    if (resolvedMs === 0) return 0;
    const host = this.world.hostOf(link.endpoint);
    const node = this.world.nodes.find((one) => one.host === host);
    const clockErrorMs = node?.clockErrorsMs.get(resolvedMs) ?? this.#worstErrorMs;
    const cursor =
      request.kind === 'watch'
        ? decodeResumeToken({ ...request, clusterId: this.#kv.cluster().id }, request.token)
        : undefined;
    // The time of a scan was taken earlier, perhaps on another node.
    const atMs = resolvedMs - (reset === true || cursor?.scan ? this.#worstErrorMs : clockErrorMs);
    return Math.floor(
      atMs - MAX_DRIFT_RATE * Math.max(START_WALL_MS + this.world.kernel.nowMs - atMs, 0),
    );
  }

  get #worstErrorMs(): number {
    return Math.max(...this.world.nodes.map(({ clock }) => clock.worstErrorMs));
  }

  get #isHealed(): boolean {
    return this.world.kernel.nowMs >= this.world.healedMs;
  }
}
