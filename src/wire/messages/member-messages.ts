import * as v from 'valibot';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { invalidArgument } from '../../core/errors.js';
import { MAX_MEMBERS, MAX_REPLICATION } from '../../core/members/member-list.js';
import { PLACES } from '../../core/members/places.js';
import type { AskReply, AskRequest } from '../../io/peer-asks.js';
import { decodeBody } from './range-codec.js';

const count = v.pipe(v.number(), v.safeInteger(), v.minValue(0));
const text = v.pipe(v.string(), v.maxLength(1_024));
const ids = v.array(text);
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
const news = { clusterIdentity: text, version: count, list };
const kind = v.literal('reply');
const report = v.object({
  places: v.array(v.picklist(PLACES)),
  obstacle: v.string(),
  isQuarantined: v.boolean(),
  isBusy: v.boolean(),
  needsSeeds: v.boolean(),
  held: count,
  copied: count,
});

const listRequest = jsonForm<AskRequest<'member-list'>>({ ...news, knock: v.optional(text) });

export const MEMBER_REQUESTS = {
  'member-list': {
    ...listRequest,
    fromWire: (message: { json: string }, from: string) => ({
      ...listRequest.fromWire(message),
      from,
    }),
  },
  'list-vote': jsonForm<AskRequest<'list-vote'>>({ ...news, ballot: text, proposal: list }),
};

export const MEMBER_REPLIES = {
  'member-list': jsonForm<AskReply<'member-list'>>({ ...news, kind, report }),
  'list-vote': jsonForm<AskReply<'list-vote'>>({
    ...news,
    kind,
    votes: v.optional(v.object({ promised: text, accepted: text, proposal: list })),
  }),
};

/** Checks the known fields, and keeps all others. */
function jsonForm<T>(fields: v.ObjectEntries) {
  const schema = v.object(fields);
  return {
    toWire: (message: T) => ({ json: JSON.stringify(message) }),
    fromWire({ json }: { json: string }): T {
      const message = decodeBody(() => JSON.parse(json) as T, 'JsonMessage');
      const [issue] = v.safeParse(schema, message, { abortEarly: true }).issues ?? [];
      if (issue !== undefined) throw invalidArgument(v.getDotPath(issue) ?? 'json', issue.message);
      return message;
    },
  };
}
