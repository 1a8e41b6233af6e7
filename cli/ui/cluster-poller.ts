import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../src/core/errors.js';
import type { Welcome } from '../../src/io/messages/link.js';
import { timeStatusCall, withClockOffsets } from '../admin/clocks.js';
import {
  listResponding,
  type ClusterStatus,
  type ObservedMember,
} from '../admin/cluster-status.js';
import { MemberSearch, toFailedResponse, type StatusResponse } from '../admin/member-search.js';
import { fetchWelcome, withNode } from '../admin/node-reports.js';
import { STATUS_TIMEOUT_MS, type Settings } from '../options/settings.js';
import { POLL_INTERVAL_MS, type Partition, type Sample } from './api.js';
import { computeSample } from './cluster-overview.js';
import { comparePartitions } from './partition-map.js';

/** If a node takes longer to respond, its previous response may be used, so it delays no others. */
const SLOW_NODE_WAIT_MS = 200;
/** How often to fetch what rarely changes: a node's member list, limits and hot keys. */
const DESCRIBE_INTERVAL_MS = 10_000;
/** How far back the charts' samples are kept. */
const HISTORY_MS = 180_000;
/** If the last result is older than this, no page is polling any more. */
const MAX_RESULT_AGE_MS = 5 * POLL_INTERVAL_MS;
/** How long `poll` reuses a result. It is below the interval, so a page's next poll is fresh. */
const REUSE_RESULT_MS = 0.8 * POLL_INTERVAL_MS;

/** The result of one poll, plus what is derived from earlier polls. */
interface PollResult extends ClusterStatus {
  /** When the poll started, on the monotonic clock. */
  readonly atMs: number;
  readonly partitions: readonly Partition[];
  readonly history: readonly Sample[];
}

/**
 * A node's latest status, plus its cluster description (`welcome`) and its slow requests and hot
 * keys (`slow`). Those two were fetched at `describedAtMs`.
 */
type NodeResponse = StatusResponse &
  Pick<ObservedMember, 'welcome' | 'slow'> & { readonly describedAtMs?: number };

/**
 * Polls the status of all members for the web console's server. It has no timer: it polls only when
 * a page requests data, and all open pages share the results.
 *
 * 1. `poll` returns the last result if that is fresh, and otherwise runs `#pollMembers`.
 * 2. `#pollMembers` calls `#queryNode` for each member in the newest known member list.
 * 3. If the responses reveal a newer member list, it also queries the members of that list.
 * 4. It compares the replicas' partition digests, and adds a sample to the charts' history.
 */
export class ClusterPoller {
  #lastResult: PollResult | undefined;
  #pollInFlight: Promise<PollResult> | undefined;
  #isInvalidated = false;
  /** The latest response from each node, by endpoint. */
  readonly #lastResponses = new Map<string, NodeResponse>();
  /** The status calls in flight, by endpoint. */
  readonly #callsInFlight = new Map<string, { call: Promise<NodeResponse>; sentAtMs: number }>();

  constructor(readonly settings: Settings) {}

  /** The latest result, or undefined if no page has polled recently. */
  get current(): PollResult | undefined {
    const last = this.#lastResult;
    return last && performance.now() - last.atMs < MAX_RESULT_AGE_MS ? last : undefined;
  }

  /** Returns a status that is recent enough for choosing nodes, and polls only if there is none. */
  async recentStatus(): Promise<PollResult> {
    return this.current ?? this.poll();
  }

  /**
   * Polls all members, unless that was just done. Rejects if no node has ever responded, or if all
   * reject the console's identity.
   */
  async poll(): Promise<PollResult> {
    const last = this.#lastResult;
    if (last && !this.#isInvalidated && performance.now() - last.atMs < REUSE_RESULT_MS)
      return last;
    this.#pollInFlight ??= this.#pollMembers().finally(() => {
      this.#pollInFlight = undefined;
    });
    return this.#pollInFlight;
  }

  /** Makes the next `poll` query the nodes again. Called after the user has changed something. */
  invalidate(): void {
    this.#isInvalidated = true;
  }

  async #pollMembers(): Promise<PollResult> {
    this.#isInvalidated = false;
    const atMs = performance.now();
    const previous = this.current;
    // After a pause in polling, the stored responses are too old to stand in for slow nodes.
    if (previous === undefined) this.#lastResponses.clear();
    const initialCluster = this.#newestMemberList() ?? (await fetchWelcome(this.settings));
    const queried = new Map<string, Promise<NodeResponse>>();
    // Gets the status of every member in `cluster`. `MemberSearch` tries the member's own address,
    // then --endpoints, then forwarding through another node. Each endpoint is called only once per
    // poll.
    const queryMembers = (cluster: Welcome) => {
      const search = new MemberSearch(cluster, this.settings, (endpoint) => {
        const response = queried.get(endpoint) ?? this.#queryNode(endpoint);
        queried.set(endpoint, response);
        return response;
      });
      return Promise.all(cluster.members.map((member) => search.find(member)));
    };
    const found = await queryMembers(initialCluster);
    // The responses may contain a newer member list.
    const newestCluster = this.#newestMemberList() ?? initialCluster;
    const nodes = newestCluster === initialCluster ? found : await queryMembers(newestCluster);
    for (const endpoint of this.#lastResponses.keys())
      if (!queried.has(endpoint)) this.#lastResponses.delete(endpoint);
    const status = {
      cluster: { ...newestCluster, wallMs: Date.now() },
      nodes: withClockOffsets(nodes),
    };
    if (listResponding(status).length === 0) {
      // An error that is not retryable, such as a rejected identity, is reported to the page. Nodes
      // that are merely down are shown as unreachable instead.
      const refusingNode = status.nodes.find(
        ({ failure }) => failure instanceof KvError && !failure.retryable,
      );
      if (refusingNode) throw refusingNode.failure;
    }
    const partitions = comparePartitions(status, previous);
    const sample = computeSample(status, partitions);
    const history =
      this.#lastResult?.history.filter((old) => old.atMs > sample.atMs - HISTORY_MS) ?? [];
    this.#lastResult = { ...status, atMs, partitions, history: [...history, sample] };
    return this.#lastResult;
  }

  /**
   * Returns the cluster description with the highest member list version. An endpoint may now
   * belong to another cluster, so descriptions of the cluster that was polled last take precedence.
   * Without any description, returns the one that the previous poll used. Returns undefined during
   * the first poll.
   */
  #newestMemberList(): Welcome | undefined {
    const last = this.#lastResult?.cluster;
    const lists = [...this.#lastResponses.values()].flatMap(({ welcome }) => welcome ?? []);
    const sameClusterLists = lists.filter(({ clusterId }) => clusterId === last?.clusterId);
    const fallbackLists = last ? lists : [];
    const candidates = sameClusterLists.length > 0 ? sameClusterLists : fallbackLists;
    // `placementVersion` is the version of the member list.
    const newestFirst = candidates.sort((a, b) => b.placementVersion - a.placementVersion);
    return newestFirst[0] ?? last;
  }

  /**
   * Queries a node, or joins the call in flight. If the node is slow, its last response stands in.
   * A status does so briefly, whatever --timeout says, or a hung node would be shown as serving.
   */
  #queryNode(endpoint: string): Promise<NodeResponse> {
    const { call, sentAtMs } = this.#callsInFlight.get(endpoint) ?? {
      sentAtMs: performance.now(),
      call: this.#fetchStatus(endpoint)
        .then((response) => {
          this.#lastResponses.set(endpoint, response);
          return response;
        })
        .finally(() => this.#callsInFlight.delete(endpoint)),
    };
    this.#callsInFlight.set(endpoint, { call, sentAtMs });
    const last = this.#lastResponses.get(endpoint);
    const isOverdue = performance.now() - sentAtMs > STATUS_TIMEOUT_MS;
    if (last === undefined || (last.report && isOverdue)) return call;
    return Promise.race([call, sleep(SLOW_NODE_WAIT_MS, last)]);
  }

  /**
   * Fetches a node's status. Also refetches its description if that is old or the member list has
   * changed. A failure is returned as a response, not thrown.
   */
  async #fetchStatus(endpoint: string): Promise<NodeResponse> {
    const lastResponse = this.#lastResponses.get(endpoint);
    const nowMs = performance.now();
    try {
      return await withNode(endpoint, this.settings, async (node) => {
        // The digests feed the partition map. `brief` omits the fields that are costly to compute.
        const timed = await timeStatusCall(() =>
          node.status({ partitionDigests: true, brief: true }),
        );
        const { report } = timed;
        // A node generates a new writer id at each start. Rates are computed from the difference to
        // the previous report (`before`), so a report from before a restart is dropped.
        const before =
          lastResponse?.report?.writer === report.writer ? lastResponse.report : undefined;
        const response = {
          // Keeps the cached description, unless the node has restarted.
          ...(before && lastResponse),
          endpoint,
          ...timed,
          before,
        };
        const isSameMemberList =
          before?.clusterIdentity === report.clusterIdentity &&
          before.memberChange?.listVersion === report.memberChange?.listVersion;
        const descriptionAgeMs = nowMs - (lastResponse?.describedAtMs ?? 0);
        if (isSameMemberList && descriptionAgeMs < DESCRIBE_INTERVAL_MS) return response;
        // `slow` returns the slow requests and hot keys. It is called only if the node's previous
        // report had load statistics. Only an admin may call it, and the overview can do without
        // it, so a failure is ignored.
        const [welcome, slow] = await Promise.all([
          node.describe(),
          lastResponse?.report && node.slow().catch(() => undefined),
        ]);
        return { ...response, welcome, slow, describedAtMs: nowMs };
      });
    } catch (error) {
      return toFailedResponse(endpoint, error);
    }
  }
}
