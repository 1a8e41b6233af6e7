// Finds a working route from kvctl to each member, and fetches the member's status over it. Every
// command that queries all nodes goes through `MemberSearch`.

import { setTimeout as sleep } from 'node:timers/promises';
import type { Member } from '../../src/core/cluster/placement.js';
import { KvError } from '../../src/core/errors.js';
import { NO_ADDRESS } from '../../src/core/members/addresses.js';
import type { Welcome } from '../../src/io/messages/link.js';
import type { NodeStatusReport } from '../../src/wire/messages/reports.js';
import { formatDuration } from '../output/format.js';
import type { Settings } from '../options/settings.js';
import { isInContactWith } from './peers.js';

/**
 * Once any node has responded, direct calls get this head start before other routes are tried, as
 * in Happy Eyeballs (RFC 8305).
 */
const HEAD_START_MS = 250;

/** The status that an endpoint returned, or the reason why it returned none. */
export interface StatusResponse {
  /** `HOST:PORT`, or `HOST:PORT/ID` if the node at that address forwards to the member. */
  readonly endpoint: string;
  readonly report: NodeStatusReport | undefined;
  /** An earlier status. Undefined if there is none, or the node has been restarted since. */
  readonly before?: NodeStatusReport | undefined;
  readonly roundTripMs: number | undefined;
  /** The node's wall clock minus that of this machine, accurate to half of `roundTripMs`. */
  readonly aheadMs?: number | undefined;
  /** Why there is no report, for display. */
  readonly reason?: string | undefined;
  /** Why there is no report, for code: the call's error, or that an unexpected node responded. */
  readonly failure?: KvError | 'other-node' | undefined;
}

/** A member, with the result of querying its status. */
export interface NodeReport extends Member, StatusResponse {
  /** The node's clock minus the median of all clocks. Undefined if that is unknown. */
  readonly clockOffsetMs?: number | undefined;
}

type SuccessfulResponse = StatusResponse & { readonly report: NodeStatusReport };

const sleepUnref = (ms: number) => sleep(ms, undefined, { ref: false });

/** Builds the result of a failed status call. Rethrows anything but a KvError. */
export function toFailedResponse(endpoint: string, error: unknown): StatusResponse {
  if (!(error instanceof KvError)) throw error;
  const reason = error.message;
  return { endpoint, report: undefined, roundTripMs: undefined, reason, failure: error };
}

/**
 * Finds a route to each member. Behind port mappings or a tunnel, the addresses in the member list
 * work only between the nodes. So these routes are tried with staggered starts, and the first
 * response wins:
 *
 * 1. the member's own address;
 * 2. each of --endpoints;
 * 3. forwarding through a node that has responded.
 *
 * A member may be far away, so it gets the full request timeout if another node is in contact with
 * it. Otherwise the search ends after `statusTimeoutMs`.
 */
export class MemberSearch {
  /** The status calls that were started, by endpoint. */
  readonly #calls = new Map<string, Promise<StatusResponse>>();
  /** The results of the calls that have finished, by endpoint. */
  readonly #responses = new Map<string, StatusResponse>();
  /** Resolves `HEAD_START_MS` after the first node has responded, or all calls have failed. */
  readonly #headStart: Promise<undefined>;
  /** Resolves after `statusTimeoutMs`, but not until a node has responded or all calls failed. */
  readonly #statusTimeout: Promise<unknown>;

  /** `fetchStatus` is called at most once per endpoint. */
  constructor(
    private readonly cluster: Welcome,
    private readonly settings: Pick<Settings, 'endpoints' | 'statusTimeoutMs'>,
    private readonly fetchStatus: (endpoint: string) => Promise<StatusResponse>,
  ) {
    const endpoints = [...cluster.members.map(({ address }) => address), ...settings.endpoints];
    // Start a status call to every known address.
    const firstReport = firstDefined(
      endpoints.map(async (each) => (await this.#fetchOnce(each)).report),
    );
    this.#headStart = firstReport.then(() => sleepUnref(HEAD_START_MS));
    this.#statusTimeout = Promise.all([firstReport, sleepUnref(settings.statusTimeoutMs)]);
  }

  /** Resolves with the member's status from the first route that works, or with why none did. */
  async find(member: Member): Promise<NodeReport> {
    const { id, address, zone } = member;
    let isFinished = false;
    const directQuery = this.#queryMember(address, id);
    const tryOtherRoutes = async (): Promise<SuccessfulResponse | undefined> => {
      // Skip the other routes if the member's own address responds within the head start.
      if (await Promise.race([directQuery, this.#headStart])) return directQuery;
      const viaEndpoints = firstDefined(
        this.settings.endpoints.map((each) => this.#queryMember(each, id)),
      );
      // The endpoints get the same head start before forwarding is tried.
      await Promise.race([viaEndpoints, this.#headStart]);
      // Choose the node that forwards the call. The first choice is an endpoint at which the member
      // itself has responded. That endpoint may be a load balancer, which picks another node next
      // time, so later calls need forwarding too. Next comes a node in contact with the member,
      // then any node.
      const forwarder =
        this.#findDirectResponse(id) ?? this.#findNodeInContactWith(id) ?? this.#directResponses[0];
      if (isFinished || forwarder === undefined) return viaEndpoints;
      return (await this.#queryMember(`${forwarder.endpoint}/${id}`, id)) ?? viaEndpoints;
    };
    const search = firstDefined([directQuery, tryOtherRoutes()]);
    // At the timeout, keep waiting for the search only if some node is in contact with the member.
    const afterTimeout = this.#statusTimeout.then(() =>
      this.#findNodeInContactWith(id) === undefined ? undefined : search,
    );
    const found = (await Promise.race([search, afterTimeout])) ?? this.#findDirectResponse(id);
    isFinished = true;
    return { ...(found ?? this.#explainNotFound(member)), id, address, zone };
  }

  async #fetchOnce(endpoint: string): Promise<StatusResponse> {
    const call = this.#calls.get(endpoint) ?? this.fetchStatus(endpoint);
    this.#calls.set(endpoint, call);
    const response = await call;
    this.#responses.set(endpoint, response);
    return response;
  }

  /**
   * Resolves with the endpoint's status if it comes from member `id` of this cluster, and otherwise
   * with undefined.
   */
  async #queryMember(endpoint: string, id: string): Promise<SuccessfulResponse | undefined> {
    const response = await this.#fetchOnce(endpoint);
    return this.#isFromThisCluster(response) && response.report.nodeId === id
      ? response
      : undefined;
  }

  /** The nodes that have responded directly, without forwarding. */
  get #directResponses(): SuccessfulResponse[] {
    return [...this.#responses.values()]
      .filter((response) => this.#isFromThisCluster(response))
      .filter(({ endpoint }) => !endpoint.includes('/'));
  }

  #findDirectResponse(id: string): SuccessfulResponse | undefined {
    return this.#directResponses.find(({ report }) => report.nodeId === id);
  }

  /** Finds a responding node that is currently in contact with member `id`. */
  #findNodeInContactWith(id: string): SuccessfulResponse | undefined {
    return this.#directResponses.find((node) => isInContactWith(node, id));
  }

  /**
   * Two clusters may have the same `clusterId`, so this also compares the cluster identity. A node
   * that does not know it yet reports an empty one, which matches any.
   */
  #isFromThisCluster(response: StatusResponse): response is SuccessfulResponse {
    const { clusterId, clusterIdentity = '' } = this.cluster;
    if (response.report?.clusterId !== clusterId) return false;
    const reportedIdentity = response.report.clusterIdentity;
    return (
      reportedIdentity === '' || clusterIdentity === '' || reportedIdentity === clusterIdentity
    );
  }

  /** Builds the result for a member that no route reached, with the most useful reason. */
  #explainNotFound({ id, address }: Member): Omit<NodeReport, keyof Member> {
    const direct = this.#describeFailureAt(address);
    const forwarded = [...this.#responses.values()].find((each) =>
      each.endpoint.endsWith(`/${id}`),
    );
    if (codeOf(direct) === 'INCOMPATIBLE') return direct;
    // Behind a tunnel, no address in the member list works from this machine, so the direct failure
    // says nothing about the member. Report a responding node's view of the member instead.
    const addresses = new Map(this.cluster.members.map((each) => [each.id, each.address]));
    const canUseMemberAddresses = this.#directResponses.some(
      (node) => node.endpoint === addresses.get(node.report.nodeId),
    );
    const observer = this.#directResponses[0]?.report;
    // `NO_ADDRESS` is the placeholder for an unknown address.
    const isDirectFailureMeaningful = canUseMemberAddresses && address !== NO_ADDRESS;
    if (isDirectFailureMeaningful || observer === undefined) return direct;
    const link = observer.peers.find(({ nodeId }) => nodeId === id);
    const forwardingReason = codeOf(forwarded) === 'UNAVAILABLE' ? forwarded?.reason : undefined;
    const why = link?.reason || forwardingReason || 'no answer';
    return { ...direct, reason: `as ${observer.nodeId} sees it: ${why}`, failure: undefined };
  }

  /** Explains a failed direct call: it is still pending, it failed, or the wrong node responded. */
  #describeFailureAt(address: string): StatusResponse {
    const waited = formatDuration(this.settings.statusTimeoutMs);
    const response =
      this.#responses.get(address) ??
      toFailedResponse(address, new KvError('TIMED_OUT', `${address}: no answer within ${waited}`));
    if (response.report === undefined) return response;
    const { nodeId, clusterName } = response.report;
    const isOtherClusterWithSameName =
      clusterName === this.cluster.clusterName && !this.#isFromThisCluster(response);
    const reason = `${address} is ${nodeId} of ${isOtherClusterWithSameName ? 'another cluster with the name' : 'cluster'} ${clusterName}`;
    const failure = 'other-node';
    return { endpoint: address, report: undefined, roundTripMs: undefined, reason, failure };
  }
}

function codeOf(response: StatusResponse | undefined): string | undefined {
  return response?.failure instanceof KvError ? response.failure.code : undefined;
}

/** Resolves with the first result that is not undefined, or with undefined if there is none. */
function firstDefined<T>(searches: readonly Promise<T | undefined>[]): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const completions = searches.map(async (search) => {
      const found = await search;
      if (found !== undefined) resolve(found);
    });
    Promise.all(completions).then(() => resolve(undefined), reject);
  });
}
