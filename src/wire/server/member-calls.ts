import type { Member } from '../../core/cluster/placement.js';
import { invalidArgument } from '../../core/errors.js';
import type { MemberChange } from '../../core/members/member-change.js';
import { MAX_MEMBERS, MAX_REPLICATION } from '../../core/members/member-list.js';
import type { MemberChangeStarted, ChangeProgress } from '../../io/messages/member-rpcs.js';
import { sleep, type Timers } from '../../io/ports/timers.js';
import { membersFromWire, requireOneToMax } from '../messages/codec.js';
import type { v1 } from '../messages/messages.js';
import type { CLUSTER_SERVICE } from '../messages/services.js';
import type { MethodHandlers } from './handlers.js';

const PROGRESS_INTERVAL_MS = 100;
const NAME = /^[\w.-]{1,64}$/;
const ADDRESS = /^(?:\[[\da-f:.]{2,45}\]|[\w.-]{1,255}):(\d{1,5})$/i;

/** The node's interface for starting a membership change and reading its progress. */
export interface MemberChanges {
  request(change: MemberChange, deadlineMs: number, dryRun: boolean): Promise<MemberChangeStarted>;
  progress(): Promise<ChangeProgress>;
}

/**
 * Creates the handlers of the `Cluster` gRPC service that start a membership change and stream its
 * progress.
 */
export function createMembershipHandlers(
  timers: Timers,
  node: MemberChanges,
): MethodHandlers<typeof CLUSTER_SERVICE> {
  return {
    changeMembers: (request, context) =>
      node.request(memberChangeFromWire(request), context.deadlineMs, request.dryRun),
    async followChange({ once }, { send, signal }) {
      while (!signal.aborted) {
        const progress = await node.progress();
        send(progress);
        // The step `none` means that no change is in progress.
        if (once || progress.step === 'none') return;
        await sleep(timers, PROGRESS_INTERVAL_MS);
      }
    },
  };
}

/**
 * Validates the request. `absent` lists the nodes that the operator has declared dead for this
 * change. A `rescue` forces a change without a majority, and gives up the `lost` nodes.
 */
function memberChangeFromWire(request: v1.ChangeMembersRequest): MemberChange {
  const { kind, replication } = request;
  const absent = request.absent.map((id) => requireValidName('absent', id));
  const nodes = membersFromWire(request.nodes).map(requireValidMember);
  switch (kind) {
    case 'abort':
      return { kind, absent };
    // The `-cells` kinds add or remove whole cells instead of single members.
    case 'add':
    case 'add-cells':
      requireOneToMax(nodes.length, MAX_MEMBERS, 'nodes');
      return { kind: 'add', nodes, absent, ...(kind === 'add-cells' && { cells: true }) };
    case 'remove':
      return { kind, id: requireValidName('id', request.id), absent };
    case 'remove-cells':
      return { kind: 'remove', id: requireValidName('id', request.id), absent, cell: true };
    case 'replace':
      // `nodes` must hold exactly the new member.
      requireOneToMax(nodes.length, 1, 'nodes');
      return { kind, id: requireValidName('id', request.id), by: nodes[0] as Member, absent };
    case 'zone':
      return {
        kind,
        id: requireValidName('id', request.id),
        zone: requireValidName('zone', request.zone),
        absent,
      };
    case 'replication':
      requireOneToMax(replication, MAX_REPLICATION, 'replication');
      return { kind, replication, absent };
    case 'rescue':
      requireOneToMax(request.lost.length, MAX_MEMBERS, 'lost');
      return { kind, lost: request.lost.map((id) => requireValidName('lost', id)), absent };
    default:
      throw invalidArgument(
        'kind',
        'must be add, add-cells, remove, remove-cells, replace, zone, replication, abort or rescue',
      );
  }
}

/** The address and the zone may be empty. */
function requireValidMember({ id, address, zone }: Member): Member {
  const port = Number(ADDRESS.exec(address)?.[1]);
  if (address !== '' && !(port >= 1 && port <= 65_535))
    throw invalidArgument('address', 'must be HOST:PORT with a port of 1 to 65535');
  return { id: requireValidName('id', id), address, zone: zone && requireValidName('zone', zone) };
}

function requireValidName(field: string, name: string): string {
  if (NAME.test(name)) return name;
  throw invalidArgument(field, 'must be 1 to 64 characters of a-z A-Z 0-9 . _ -');
}
