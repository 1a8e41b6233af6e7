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
import { hears } from './peers.js';

/**
 * Once any node has responded, direct calls get this head start before other routes are tried (RFC
 * 8305).
 */
const HEAD_START_MS = 250;

/** The status that an endpoint returned, or the reason why it returned none. */
export interface StatusAnswer {
  /** `HOST:PORT`, or `HOST:PORT/ID` if the node at that address forwards to the member. */
  readonly endpoint: string;
  readonly report: NodeStatusReport | undefined;
  /** An earlier status. Undefined if there is none, or the node has been restarted since. */
  readonly before?: NodeStatusReport | undefined;
  readonly roundTripMs: number | undefined;
  /** Why there is no report, for display. */
  readonly reason?: string | undefined;
  /** Why there is no report, for code: the call's error, or that an unexpected node responded. */
  readonly failure?: KvError | 'other-node' | undefined;
}

/** A member, with the result of querying its status. */
export interface NodeReport extends Member, StatusAnswer {
  /**
   * Set if other nodes reach the member but this machine does not, and their release is too old to
   * forward calls.
   */
  readonly isOutOfReach?: true;
}

type Heard = StatusAnswer & { readonly report: NodeStatusReport };

const after = (ms: number) => sleep(ms, undefined, { ref: false });

/** Builds the result of a failed status call. Rethrows anything but a KvError. */
export function noAnswer(endpoint: string, error: unknown): StatusAnswer {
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
  readonly #asked = new Map<string, Promise<StatusAnswer>>();
  /** The results of the calls that have finished, by endpoint. */
  readonly #answers = new Map<string, StatusAnswer>();
  readonly #headStart: Promise<undefined>;
  readonly #statusTimeout: Promise<unknown>;

  /** `fetchStatus` is called at most once per endpoint. */
  constructor(
    private readonly cluster: Welcome,
    private readonly settings: Pick<Settings, 'endpoints' | 'statusTimeoutMs'>,
    private readonly askStatus: (endpoint: string) => Promise<StatusAnswer>,
  ) {
    const endpoints = [...cluster.members.map(({ address }) => address), ...settings.endpoints];
    const first = firstFound(endpoints.map(async (each) => (await this.#answerAt(each)).report));
    this.#headStart = first.then(() => after(HEAD_START_MS));
    this.#statusTimeout = Promise.all([first, after(settings.statusTimeoutMs)]);
  }

  async find(member: Member): Promise<NodeReport> {
    const { id, address, zone } = member;
    let isOver = false;
    const direct = this.#ask(address, id);
    const detour = async (): Promise<Heard | undefined> => {
      if (await Promise.race([direct, this.#headStart])) return direct;
      const mapped = firstFound(this.settings.endpoints.map((each) => this.#ask(each, id)));
      await Promise.race([mapped, this.#headStart]);
      // The call names the member even at the member's own endpoint, because a load balancer may
      // pick another node next time.
      const entry = this.#heardFrom(id) ?? this.#witnessOf(id) ?? this.#heard[0];
      if (isOver || entry === undefined) return mapped;
      return (await this.#ask(`${entry.endpoint}/${id}`, id)) ?? mapped;
    };
    const search = firstFound([direct, detour()]);
    const givenUp = this.#statusTimeout.then(() => this.#witnessOf(id) && search);
    const found = (await Promise.race([search, givenUp])) ?? this.#heardFrom(id);
    isOver = true;
    return { ...(found ?? this.#whyNotFound(member)), id, address, zone };
  }

  async #answerAt(endpoint: string): Promise<StatusAnswer> {
    const asked = this.#asked.get(endpoint) ?? this.askStatus(endpoint);
    this.#asked.set(endpoint, asked);
    const answer = await asked;
    this.#answers.set(endpoint, answer);
    return answer;
  }

  /**
   * Resolves with the endpoint's status if it comes from member `id` of this cluster, and otherwise
   * with undefined.
   */
  async #ask(endpoint: string, id: string): Promise<Heard | undefined> {
    const answer = await this.#answerAt(endpoint);
    return this.#isOfCluster(answer) && answer.report.nodeId === id ? answer : undefined;
  }

  /** The nodes that have responded directly, without forwarding. */
  get #heard(): Heard[] {
    return [...this.#answers.values()]
      .filter((answer) => this.#isOfCluster(answer))
      .filter(({ endpoint }) => !endpoint.includes('/'));
  }

  #heardFrom(id: string): Heard | undefined {
    return this.#heard.find(({ report }) => report.nodeId === id);
  }

  /** Finds a responding node that is currently in contact with member `id`. */
  #witnessOf(id: string): Heard | undefined {
    return this.#heard.find((node) => hears(node, id));
  }

  /**
   * Two clusters may have the same id, so the random cluster identity decides. Old releases report
   * none.
   */
  #isOfCluster(answer: StatusAnswer): answer is Heard {
    const { clusterId, clusterIdentity = '' } = this.cluster;
    if (answer.report?.clusterId !== clusterId) return false;
    const told = answer.report.clusterIdentity;
    return told === '' || clusterIdentity === '' || told === clusterIdentity;
  }

  #whyNotFound({ id, address }: Member): Omit<NodeReport, keyof Member> {
    const direct = this.#failureAt(address);
    const forwarded = [...this.#answers.values()].find((each) => each.endpoint.endsWith(`/${id}`));
    const witness = this.#witnessOf(id)?.report.nodeId;
    const isTooOld = codeOf(forwarded) === 'INCOMPATIBLE';
    if (witness !== undefined && isTooOld && codeOf(direct) !== 'UNAUTHENTICATED') {
      const reason = `${direct.reason}. ${witness} does reach it, but nodes before 0.4.0 cannot forward calls`;
      return { ...direct, reason, failure: undefined, isOutOfReach: true };
    }
    // If no address in the member list works from here, the direct failure means nothing. In that
    // case, report a responding node's view of the member.
    const addresses = new Map(this.cluster.members.map((each) => [each.id, each.address]));
    const isInside = this.#heard.some(
      (node) => node.endpoint === addresses.get(node.report.nodeId),
    );
    const entry = this.#heard[0]?.report;
    if ((isInside && address !== NO_ADDRESS) || entry === undefined) return direct;
    const link = entry.peers.find(({ nodeId }) => nodeId === id);
    const why =
      link?.reason || (codeOf(forwarded) === 'UNAVAILABLE' && forwarded?.reason) || 'no answer';
    return { ...direct, reason: `as ${entry.nodeId} sees it: ${why}`, failure: undefined };
  }

  #failureAt(address: string): StatusAnswer {
    const waited = formatDuration(this.settings.statusTimeoutMs);
    const answer =
      this.#answers.get(address) ??
      noAnswer(address, new KvError('TIMED_OUT', `${address}: no answer within ${waited}`));
    if (answer.report === undefined) return answer;
    const { nodeId, clusterName } = answer.report;
    const isNamesake = clusterName === this.cluster.clusterName && !this.#isOfCluster(answer);
    const reason = `${address} is ${nodeId} of ${isNamesake ? 'another cluster with the name' : 'cluster'} ${clusterName}`;
    const failure = 'other-node';
    return { endpoint: address, report: undefined, roundTripMs: undefined, reason, failure };
  }
}

function codeOf(answer: StatusAnswer | undefined): string | undefined {
  return answer?.failure instanceof KvError ? answer.failure.code : undefined;
}

/** Resolves with the first result that is not undefined, or with undefined if there is none. */
function firstFound<T>(searches: readonly Promise<T | undefined>[]): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const ends = searches.map(async (search) => {
      const found = await search;
      if (found !== undefined) resolve(found);
    });
    Promise.all(ends).then(() => resolve(undefined), reject);
  });
}
