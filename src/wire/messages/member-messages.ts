// Validation schemas and codecs for the two RPCs with which nodes agree on the member list:
// `member-list` exchanges lists, and `list-vote` is a Paxos vote on the next one. The field names
// are part of the wire format.

import * as v from 'valibot';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { invalidArgument } from '../../core/errors.js';
import { MAX_MEMBERS, MAX_REPLICATION } from '../../core/members/member-list.js';
import { PARTITION_STATES } from '../../core/members/partition-states.js';
import type { RpcResponse, RpcRequest } from '../../io/messages/peer-rpcs.js';
import { decodeBody } from './range-codec.js';

const count = v.pipe(v.number(), v.safeInteger(), v.minValue(0));
const text = v.pipe(v.string(), v.maxLength(1_024));
const ids = v.array(text);
/** For each partition, the version of the list in which its replicas last changed. */
const moved = v.pipe(v.array(count), v.length(PARTITIONS));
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
 * A member list. `absent` nodes were declared dead for the current change, and `lost` nodes were
 * given up by a rescue (a forced change without a majority). `next` is a planned membership.
 * `before` is the previous one, while a change is being completed. `standIns` substitute for former
 * replicas that are all lost.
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
/** The fields that every request and response has. */
const commonFields = { clusterIdentity: text, version: count, list };
const kind = v.literal('reply');
/**
 * A node's progress in a membership change. `places` is the state of each partition, and `obstacle`
 * is what blocks the node. `held` and `copied` count its records in the partitions that it has and
 * in those that it is gaining.
 */
const report = v.object({
  places: v.array(v.picklist(PARTITION_STATES)),
  obstacle: v.string(),
  isQuarantined: v.boolean(),
  isBusy: v.boolean(),
  zone: v.optional(text),
  needsSeeds: v.boolean(),
  held: count,
  copied: count,
});

const votes = v.optional(v.object({ promised: text, accepted: text, proposal: list }));
/** `knock` is the address of a sender that is not a member, and is waiting to be added. */
const decodeListRequest = createJsonReader<RpcRequest<'member-list'>>({
  ...commonFields,
  knock: v.optional(text),
});
const toWire = (message: object) => ({ json: JSON.stringify(message) });

/** The entries for these RPCs in the codec table of rpc-codecs.ts. Both are sent as JSON. */
export const MEMBER_CODECS = {
  'member-list': {
    field: 'memberList',
    toWire,
    fromWire: (message: { json: string }, from: string) => ({
      ...decodeListRequest(message),
      from,
    }),
    responseToWire: toWire,
    responseFromWire: createJsonReader<RpcResponse<'member-list'>>({
      ...commonFields,
      kind,
      report,
    }),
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
