import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../src/core/errors.js';
import type { Welcome } from '../../src/io/messages/link.js';
import { usageError } from '../output/failure.js';
import { running, servingAmong, type Look, type SeenMember } from '../admin/look.js';
import { MemberSearch, noAnswer, type StatusAnswer } from '../admin/member-search.js';
import { describeCluster, withNode } from '../admin/node-reports.js';
import type { Settings } from '../options/settings.js';
import { EVERY_MS, type Partition, type Sample } from './api.js';
import { sampleOf } from './cluster-state.js';
import { comparePartitions } from './partition-map.js';
import { reachedBy } from '../admin/peers.js';

/** If a node takes longer to respond, its previous status is used, so it delays no others. */
const WAIT_MS = 200;
/** How often to fetch what rarely changes: a node's member list, limits and hot keys. */
const SELDOM_MS = 10_000;
const HISTORY_MS = 180_000;

/** The result of one poll, plus what is derived from earlier polls. */
interface Watched extends Look {
  /** When the poll started, on the monotonic clock. */
  readonly atMs: number;
  readonly partitions: readonly Partition[];
  readonly history: readonly Sample[];
}

/**
 * A node's latest status, plus its cluster description (`welcome`) and its slow requests and hot
 * keys (`slow`). Those two were fetched at `describedAtMs`.
 */
type Heard = StatusAnswer &
  Pick<SeenMember, 'welcome' | 'slow'> & { readonly describedAtMs?: number };

/**
 * Polls the status of all members for the web console's server. It has no timer: it polls only when
 * a page requests data, and all open pages share the results.
 */
export class ClusterWatch {
  #last: Watched | undefined;
  #looking: Promise<Watched> | undefined;
  #isExpired = false;
  /** The latest response from each node, by endpoint. */
  readonly #heard = new Map<string, Heard>();
  /** The status calls in flight, by endpoint. */
  readonly #asking = new Map<string, Promise<Heard>>();

  constructor(readonly settings: Settings) {}

  /** The latest result, or undefined if no page has polled recently. */
  get current(): Watched | undefined {
    const last = this.#last;
    return last && performance.now() - last.atMs < 5 * EVERY_MS ? last : undefined;
  }

  /** Returns a status that is recent enough for choosing nodes, and polls only if there is none. */
  async recent(): Promise<Watched> {
    return this.current ?? this.look();
  }

  /**
   * Polls all members, unless that was just done. Rejects if no node has ever responded, or if all
   * reject the console's identity.
   */
  async look(): Promise<Watched> {
    const last = this.#last;
    if (last && !this.#isExpired && performance.now() - last.atMs < 0.8 * EVERY_MS) return last;
    return (this.#looking ??= this.#lookAgain().finally(() => (this.#looking = undefined)));
  }

  /** Makes the next `poll` query the nodes again. Called after the user has changed something. */
  expire(): void {
    this.#isExpired = true;
  }

  async #lookAgain(): Promise<Watched> {
    this.#isExpired = false;
    const atMs = performance.now();
    const earlier = this.current;
    if (earlier === undefined) this.#heard.clear();
    const known = this.#newestList() ?? (await describeCluster(this.settings));
    const asked = new Map<string, Promise<Heard>>();
    const find = (cluster: Welcome) => {
      const search = new MemberSearch(cluster, this.settings, (endpoint) => {
        const answer = asked.get(endpoint) ?? this.#ask(endpoint);
        asked.set(endpoint, answer);
        return answer;
      });
      return Promise.all(cluster.members.map((member) => search.find(member)));
    };
    const found = await find(known);
    // The responses may contain a newer member list.
    const newest = this.#newestList() ?? known;
    const nodes = newest === known ? found : await find(newest);
    for (const endpoint of this.#heard.keys())
      if (!asked.has(endpoint)) this.#heard.delete(endpoint);
    const look = { cluster: { ...newest, wallMs: Date.now() }, nodes };
    if (running(look).length === 0) {
      const refused = look.nodes.find(
        ({ failure }) => failure instanceof KvError && !failure.retryable,
      );
      if (refused) throw refused.failure;
    }
    const partitions = comparePartitions(look, earlier);
    const sample = sampleOf(look, partitions);
    const kept = this.#last?.history.filter((old) => old.atMs > sample.atMs - HISTORY_MS) ?? [];
    return (this.#last = { ...look, atMs, partitions, history: [...kept, sample] });
  }

  /**
   * Returns the newest member list. A node of another cluster counts only if no node of this one
   * responds.
   */
  #newestList(): Welcome | undefined {
    const last = this.#last?.cluster;
    const lists = [...this.#heard.values()].flatMap(({ welcome }) => welcome ?? []);
    const own = lists.filter(({ clusterId }) => clusterId === last?.clusterId);
    const newestFirst = (own.length > 0 ? own : last ? lists : []).sort(
      (a, b) => b.placementVersion - a.placementVersion,
    );
    return newestFirst[0] ?? last;
  }

  /** Queries a node, or joins the call in flight. Falls back to its last response if it is slow. */
  #ask(endpoint: string): Promise<Heard> {
    const asking =
      this.#asking.get(endpoint) ??
      this.#hear(endpoint)
        .then((heard) => {
          this.#heard.set(endpoint, heard);
          return heard;
        })
        .finally(() => this.#asking.delete(endpoint));
    this.#asking.set(endpoint, asking);
    const old = this.#heard.get(endpoint);
    return old ? Promise.race([asking, sleep(WAIT_MS, old)]) : asking;
  }

  async #hear(endpoint: string): Promise<Heard> {
    const old = this.#heard.get(endpoint);
    const nowMs = performance.now();
    try {
      return await withNode(endpoint, this.settings, async (node) => {
        const report = await node.status({ partitionDigests: true, brief: true });
        // The writer id changes when a node restarts, which makes its previous report obsolete.
        const before = old?.report?.writer === report.writer ? old.report : undefined;
        const heard = {
          ...(before && old),
          endpoint,
          report,
          before,
          roundTripMs: performance.now() - nowMs,
        };
        const isSame =
          before?.clusterIdentity === report.clusterIdentity &&
          before.memberChange?.listVersion === report.memberChange?.listVersion;
        if (isSame && nowMs - (old?.describedAtMs ?? 0) < SELDOM_MS) return heard;
        // Only an admin may read hot keys. The findings can be computed without them.
        const [welcome, slow] = await Promise.all([
          node.describe(),
          old?.report?.load && node.slow().catch(() => undefined),
        ]);
        return { ...heard, welcome, slow, describedAtMs: nowMs };
      });
    } catch (error) {
      return noAnswer(endpoint, error);
    }
  }
}

/**
 * Returns the member with the given id. If `id` is empty, returns the serving candidate that is
 * connected to the most other nodes. The page names nodes only by id, so it cannot make the console
 * connect anywhere else.
 */
export function chooseNode({ nodes }: Look, id: string, among = nodes): SeenMember {
  const fitting = id === '' ? servingAmong(among) : nodes.filter((each) => each.id === id);
  const [node] = fitting.toSorted((a, b) => reachedBy(b).size - reachedBy(a).size);
  if (node === undefined) throw usageError(`there is no node "${id}"`, 'Choose another one.');
  return node;
}
