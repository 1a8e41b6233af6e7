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
const MOST_DRIFT = 0.06;
const CONNECT_WITHIN_MS = 60_000;

/** The SDK on the machine of a client. `scan` stands between it and its links. */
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
 * Watches throughout a simulated run. To try more in less time, its pages are small, some of its
 * calls fail for no reason, and it often leaves its watch and continues from the last token.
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
    // A watch's reads repair replicas. Keys that nobody watches show whether nodes do that alone.
    const narrow = world.shape.keyGroups ? ['key/{0}/', 'key/{1', 'lin/{t}'] : ['key/0'];
    this.prefix = this.#stream.pick(['', '', 'key/', ...narrow, 'lin/', 'mix/']);
  }

  /** With `neighbour` it uses the connection of that watcher, so that the two share polls. */
  async start(neighbour?: SimWatcher): Promise<void> {
    this.#kv = neighbour
      ? neighbour.#kv
      : await connectTo(this.world, this.name, (...call) => this.#scan(...call));
    this.#follow().catch((error: unknown) => {
      if (!this.#ended.signal.aborted)
        this.world.problem(`${this.name} was thrown ${String(error)}`);
    });
  }

  /** When nothing changes any more: scans, and waits for a resolved timestamp after that. */
  async finish(): Promise<void> {
    const { world } = this;
    // A damaged record without another copy can be neither scanned nor passed.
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
   * The resolved timestamp by a right clock, or earlier. So wrong clocks do not blunt law
   * `watch-resolved`.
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
      atMs - MOST_DRIFT * Math.max(START_WALL_MS + this.world.kernel.nowMs - atMs, 0),
    );
  }

  get #worstErrorMs(): number {
    return Math.max(...this.world.nodes.map(({ clock }) => clock.worstErrorMs));
  }

  get #isHealed(): boolean {
    return this.world.kernel.nowMs >= this.world.healedMs;
  }
}
