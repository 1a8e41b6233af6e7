import type { Layout } from '../../../src/core/members/layout.js';
import { planMemberChange, type MemberChange } from '../../../src/core/members/member-change.js';
import { MEMBER_LIST_FEATURE, type MemberList } from '../../../src/core/members/member-list.js';
import { messageOrRethrow } from '../../../src/maintenance/members/member-ports.js';
import { createStream, type Stream } from '../../sim/world/seed.js';
import type { World } from '../../sim/world/world.js';
import { isFragile } from './member-watch.js';

const STEP_MS = 250;
const ASK_MS = 1_500;

/**
 * Careless operators, at work until the faults end. They ask any node for any change, several at
 * once. Some declare nodes dead that are alive, and some nodes die while they propose.
 */
export async function operateMembers(world: World, counts: Record<string, number>): Promise<void> {
  const { kernel, shape, members } = world;
  const stream = createStream(shape.seed, 'members');
  const declaresDead = stream.chance(0.4);
  const endMs = kernel.nowMs + shape.faultsMs;
  let version = 1;
  let size = shape.nodes;
  while (kernel.nowMs < endMs) {
    do ask(world, stream, declaresDead);
    while (stream.chance(0.2));
    await kernel.sleep(Math.min(stream.exponential(STEP_MS), endMs - kernel.nowMs));
    if (members.layout.placement.version === version) continue;
    ({ version } = members.layout.placement);
    const name = nameChange(size, members.layout);
    size = members.layout.list.members.length;
    counts[name] = (counts[name] ?? 0) + 1;
  }
}

function nameChange(formerSize: number, { list }: Layout): string {
  const growth = list.members.length - formerSize;
  if (Math.abs(growth) < 3) return 'member-change';
  return growth > 0 ? 'cell-added' : 'cell-removed';
}

function ask(world: World, stream: Stream, declaresDead: boolean): void {
  const { members } = world;
  const machine = stream.pick(members.nodes);
  const { node, clock, process } = machine;
  if (node === undefined) return;
  const deadlineMs = clock.monotonicMs() + ASK_MS;
  if (!node.replica.features.report.final.includes(MEMBER_LIST_FEATURE)) {
    node.finalizer.finalize([], deadlineMs).catch(messageOrRethrow);
    return;
  }
  const isSound = world.nodeLosingData === undefined && !world.isAbstaining() && members.isWhole;
  const { list, isChanging } = members.layout;
  const mayDeclare = declaresDead && isSound && list.absent.length === 0;
  const absent = mayDeclare && stream.chance(0.4) ? [stream.pick(members.nodes).id] : [];
  const change = isChanging
    ? duringChange(list, stream, absent)
    : (drawCellChange(world, stream, absent) ?? drawChange(world, stream, absent));
  try {
    const wanted = planMemberChange(members.layout, change, '');
    if (wanted === undefined || (isFragile(wanted) && !isSound)) return;
    if (isFragile(wanted)) members.fragileAfter = wanted.version;
  } catch (error) {
    messageOrRethrow(error);
    return;
  }
  process?.say(`is asked for ${JSON.stringify(change)}`);
  node.members.begin(change, deadlineMs).catch(messageOrRethrow);
  if (!stream.chance(0.05)) return;
  process?.afterEvents(1 + stream.below(60), () => {
    machine.crash(false);
    machine.start();
  });
}

function duringChange(list: MemberList, stream: Stream, absent: string[]): MemberChange {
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
