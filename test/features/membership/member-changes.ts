import type { Layout } from '../../../src/core/members/layout.js';
import { planMemberChange, type MemberChange } from '../../../src/core/members/member-change.js';
import { MEMBER_LIST_FEATURE, type MemberList } from '../../../src/core/members/member-list.js';
import { messageOrRethrow } from '../../../src/maintenance/members/member-ports.js';
import { createStream, type Stream } from '../../sim/world/seed.js';
import type { World } from '../../sim/world/world.js';
import { isFragile } from './member-watch.js';

/** The mean time between two requests for a change. */
const MEAN_PAUSE_MS = 250;
const REQUEST_TIMEOUT_MS = 1_500;

/**
 * Simulates careless operators until the simulation's faults end. They ask random nodes for random
 * membership changes, several at once. Some declare live nodes dead, and some nodes crash while
 * they propose a change. `counts` receives the number of changes of each kind that took effect.
 */
export async function operateMembers(world: World, counts: Record<string, number>): Promise<void> {
  const { kernel, shape, members } = world;
  const stream = createStream(shape.seed, 'members');
  const declaresDead = stream.chance(0.4);
  const endMs = kernel.nowMs + shape.faultsMs;
  let version = 1;
  let size = shape.nodes;
  while (kernel.nowMs < endMs) {
    do requestRandomChange(world, stream, declaresDead);
    while (stream.chance(0.2));
    await kernel.sleep(Math.min(stream.exponential(MEAN_PAUSE_MS), endMs - kernel.nowMs));
    if (members.layout.placement.version === version) continue;
    ({ version } = members.layout.placement);
    const name = nameChange(size, members.layout);
    size = members.layout.list.members.length;
    counts[name] = (counts[name] ?? 0) + 1;
  }
}

/** Names a change for `counts`. A change of three or more members counts as that of a cell. */
function nameChange(formerSize: number, { list }: Layout): string {
  const growth = list.members.length - formerSize;
  if (Math.abs(growth) < 3) return 'member-change';
  return growth > 0 ? 'cell-added' : 'cell-removed';
}

/**
 * Asks a random node for a random change. If the cluster is not finalized, finalizes it instead.
 */
function requestRandomChange(world: World, stream: Stream, declaresDead: boolean): void {
  const { members } = world;
  const machine = stream.pick(members.nodes);
  const { node, clock, process } = machine;
  if (node === undefined) return;
  const deadlineMs = clock.monotonicMs() + REQUEST_TIMEOUT_MS;
  if (!node.replica.features.report.final.includes(MEMBER_LIST_FEATURE)) {
    node.finalizer.finalize([], deadlineMs).catch(messageOrRethrow);
    return;
  }
  // Changes that leave no spare copy are safe only while no node has lost or damaged data.
  const isDataIntact =
    world.nodeLosingData === undefined && !world.isAbstaining() && members.isWhole;
  const { list, isChanging } = members.layout;
  const mayDeclare = declaresDead && isDataIntact && list.absent.length === 0;
  const absent = mayDeclare && stream.chance(0.4) ? [stream.pick(members.nodes).id] : [];
  const change = isChanging
    ? drawDuringChange(list, stream, absent)
    : (drawCellChange(world, stream, absent) ?? drawChange(world, stream, absent));
  try {
    const wanted = planMemberChange(members.layout, change, '');
    if (wanted === undefined || (isFragile(wanted) && !isDataIntact)) return;
    if (isFragile(wanted)) members.fragileAfter = wanted.version;
  } catch (error) {
    messageOrRethrow(error);
    return;
  }
  process?.say(`is asked for ${JSON.stringify(change)}`);
  node.members.begin(change, deadlineMs).catch(messageOrRethrow);
  // Sometimes the node restarts in the middle of its proposal.
  if (!stream.chance(0.05)) return;
  process?.afterEvents(1 + stream.below(60), () => {
    machine.crash(false);
    machine.start();
  });
}

/** Aborts the current change, or requests one that changes nothing but may declare nodes dead. */
function drawDuringChange(list: MemberList, stream: Stream, absent: string[]): MemberChange {
  if (stream.chance(0.08)) return { kind: 'abort', absent: [] };
  return { kind: 'replication', replication: (list.next ?? list).replication, absent };
}

/** With cells, most changes add a cell, fill one, or remove one. The others may break cells. */
function drawCellChange(
  { members, shape }: World,
  stream: Stream,
  absent: string[],
): MemberChange | undefined {
  if (shape.hasCells !== true || stream.chance(0.2)) return undefined;
  const { layout, machines } = members;
  if (stream.chance(0.4))
    return { kind: 'remove', id: stream.pick(layout.voters), cell: true, absent };
  const { list } = layout;
  const zones = stream.shuffled([...new Set(shape.members.map(({ zone }) => zone))]);
  const nodes = stream
    .shuffled(machines.filter(({ id }) => !layout.has(id)))
    .slice(0, list.replication - (list.members.length % list.replication))
    .map(({ id, address }, at) => ({ id, address, zone: zones[at % zones.length] as string }));
  return { kind: 'add', nodes, cells: true, absent };
}

function drawChange({ members, shape }: World, stream: Stream, absent: string[]): MemberChange {
  const { layout, machines } = members;
  const zone = (): string => stream.pick(shape.members).zone;
  const free = stream
    .shuffled(machines.filter(({ id }) => !layout.has(id)))
    .map((node) => ({ ...node, zone: zone() }));
  const id = stream.pick([...absent, stream.pick(layout.voters)]);
  const [by] = free;
  const kind = stream.pick([
    'add',
    'add',
    'remove',
    'replace',
    'replace',
    'zone',
    'replication',
  ] as const);
  if (kind === 'zone') return { kind, id, zone: zone(), absent };
  const lowest = shape.hasRegions ? 5 : 1;
  if (kind === 'replication') return { kind, replication: lowest + stream.below(5), absent };
  if (kind === 'remove' || by === undefined) return { kind: 'remove', id, absent };
  return kind === 'add'
    ? { kind, nodes: free.slice(0, 1 + stream.below(2)), absent }
    : { kind, id, by, absent };
}
