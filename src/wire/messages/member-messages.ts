// Validation schemas and codecs for the two RPCs with which nodes agree on the member list:
// `member-list` exchanges lists, and `list-vote` is a Paxos vote on the next one. The field names
// are part of the wire format.

import * as v from 'valibot';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { invalidArgument } from '../../core/errors.js';
import { MAX_MEMBERS, MAX_REPLICATION } from '../../core/members/member-list.js';
import { PARTITION_STATES } from '../../core/members/partition-states.js';
import type { MemberReport } from '../../io/messages/member-rpcs.js';
import type { RpcResponse, RpcRequest } from '../../io/messages/peer-rpcs.js';
import { decodeBody } from './range-codec.js';

const count = v.pipe(v.number(), v.safeInteger(), v.minValue(0));
const text = v.pipe(v.string(), v.maxLength(1_024));
const ids = v.array(text);
/** The field `moved`: for each partition, the list version in which its replicas last changed. */
const moved = v.pipe(v.array(count), v.length(PARTITIONS));
/**
 * The fields that define a membership: the nodes and the replication factor. If a node has a
 * `seat`, replica placement hashes it instead of the id.
 */
const roster = {
  members: v.pipe(
    v.array(v.object({ id: text, address: text, zone: text, seat: v.optional(text) })),
    v.minLength(1),
    v.maxLength(MAX_MEMBERS),
    v.check((all) => new Set(all.map(({ id }) => id)).size === all.length, 'names a node twice'),
  ),
  replication: v.pipe(count, v.minValue(1), v.maxValue(MAX_REPLICATION)),
};
/**
 * A member list: the current membership, and the state of any change to it.
 *
 * - `version`: increases with each new list.
 * - `absent`: the nodes that the operator has declared dead for the current change.
 * - `rescues`: all rescues so far. A rescue is a forced change without a majority.
 * - `lost`: the nodes that were given up by a rescue.
 * - `next`: the planned membership, until the cluster switches to it.
 * - `before`: the previous membership, from the switch until the change is complete. Its `standIns`
 *   are the nodes to copy a partition from if all its former replicas are lost.
 */
const list = v.optional(
  v.object({
    ...roster,
    version: count,
    moved,
    absent: ids,
    lost: ids,
    rescues: v.array(v.object({ id: text, lost: ids })),
    next: v.optional(v.object(roster)),
    before: v.optional(
      v.object({ ...roster, moved, standIns: v.optional(v.record(text, roster.members)) }),
    ),
  }),
);
/**
 * The fields of every request and response: the cluster's random id, and the version of the
 * sender's member list. The list itself is included if the receiver may have an older one.
 */
const commonFields = { clusterIdentity: text, version: count, list };
/** The tag of a successful response. */
const kind = v.literal('reply');
/**
 * A node's report on its part in a membership change ({@link MemberReport}).
 *
 * - `places`: for each partition, whether the node holds it, is copying it, or is not a replica.
 * - `obstacle`: why the next list must wait for this node, or empty.
 * - `isBusy`: whether the node is serving client requests.
 * - `held`, `copied`: the records in the partitions that it serves, and in those that it is
 *   gaining.
 */
const report = v.object({
  places: v.array(v.picklist(PARTITION_STATES)),
  obstacle: v.string(),
  isQuarantined: v.boolean(),
  isBusy: v.boolean(),
  zone: v.optional(text),
  held: count,
  copied: count,
});

/** A Paxos acceptor's state: its promised and accepted ballots, and the list that it accepted. */
const votes = v.optional(v.object({ promised: text, accepted: text, proposal: list }));

// The `member-list` messages, whose JSON has other names for three fields: `knock` for
// `joinAddress`, `places` for `partitionStates`, and `obstacle` for `waitReason`.
type ListRequest = RpcRequest<'member-list'>;
type ListResponse = RpcResponse<'member-list'>;
type WireListRequest = Omit<ListRequest, 'joinAddress'> & {
  readonly knock?: ListRequest['joinAddress'];
};
type WireReport = Omit<MemberReport, 'partitionStates' | 'waitReason'> & {
  readonly places: MemberReport['partitionStates'];
  readonly obstacle: MemberReport['waitReason'];
  /** Unused, but release 0.11.0 rejects a report without it. */
  readonly needsSeeds?: boolean;
};
type WireListResponse = Omit<ListResponse, 'report'> & { readonly report: WireReport };

const readListRequest = createJsonReader<WireListRequest>({
  ...commonFields,
  knock: v.optional(text),
});
const readListResponse = createJsonReader<WireListResponse>({ ...commonFields, kind, report });
const toWire = (message: object) => ({ json: JSON.stringify(message) });

/**
 * The entries for these RPCs in the codec table of rpc-codecs.ts. `field` names the protobuf field
 * that carries the JSON. `toWire` and `fromWire` convert the request, and `from` is the sender's
 * id.
 */
export const MEMBER_CODECS = {
  'member-list': {
    field: 'memberList',
    toWire: ({ joinAddress, ...request }: ListRequest) =>
      toWire({ ...request, knock: joinAddress } satisfies WireListRequest),
    fromWire: (message: { json: string }, from: string): ListRequest => {
      const { knock, ...request } = readListRequest(message);
      return { ...request, from, ...(knock !== undefined && { joinAddress: knock }) };
    },
    responseToWire: (response: ListResponse) =>
      toWire({ ...response, report: reportToWire(response.report) } satisfies WireListResponse),
    responseFromWire: (message: { json: string }): ListResponse => {
      const response = readListResponse(message);
      return { ...response, report: reportFromWire(response.report) };
    },
  },
  'list-vote': {
    field: 'listVote',
    toWire,
    fromWire: createJsonReader<RpcRequest<'list-vote'>>({
      ...commonFields,
      ballot: text,
      proposal: list,
    }),
    responseToWire: toWire,
    responseFromWire: createJsonReader<RpcResponse<'list-vote'>>({ ...commonFields, kind, votes }),
  },
} as const;

function reportToWire({ partitionStates, waitReason, ...rest }: MemberReport): WireReport {
  return { places: partitionStates, obstacle: waitReason, needsSeeds: false, ...rest };
}

function reportFromWire(fields: WireReport): MemberReport {
  const { places, obstacle, needsSeeds: _, ...rest } = fields;
  return { ...rest, partitionStates: places, waitReason: obstacle };
}

type JsonReader<T> = (message: { json: string }) => T;

/**
 * Returns a decoder that validates the known fields, and preserves any that a later release adds.
 */
function createJsonReader<T>(fields: v.ObjectEntries): JsonReader<T> {
  const schema = v.object(fields);
  return ({ json }) => {
    const message = decodeBody(() => JSON.parse(json) as T, 'JsonMessage');
    const [issue] = v.safeParse(schema, message, { abortEarly: true }).issues ?? [];
    if (issue !== undefined) throw invalidArgument(v.getDotPath(issue) ?? 'json', issue.message);
    return message;
  };
}
