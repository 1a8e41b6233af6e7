import {
  listNodeSpecs,
  selectNodeSpecs,
  type LocalNodeSpec,
} from '../../../cluster/state/layout.js';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { withNode } from '../../../cli/admin/node-reports.js';
import { withScratchCluster } from '../../../cluster/demo/growth-demo.js';
import { pause, resume } from '../../../cluster/lifecycle.js';
import { createChangeClient, startSpares } from '../../../cluster/members.js';
import { requireState, type ClusterContext } from '../../../cluster/state/context.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import type { MemberChange } from '../../../src/core/members/member-change.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { CONSISTENCY_LEVELS, type Consistency } from '../../../src/core/quorums/consistency.js';
import { connect, type Kv } from '../../../src/index.js';
import { NO_FAULT_SETTINGS } from '../../../src/wire/messages/reports.js';
import { createStream } from '../../sim/world/seed.js';
import { whyNotAtomic, type RegisterCall } from './atomic-register.js';
import { prepareRestart } from './quick-restart.js';

// Changes the members of a cluster of real processes again and again, under load and faults.
const { values } = parseArgs({
  options: {
    changes: { type: 'string', default: '100' },
    seed: { type: 'string', default: '1' },
    'pause-ms': { type: 'string', default: '50' },
  },
});
const ZONE = 'z1';
const KEYS = 23;
/** Faults are short, because a request at ALL must outlast them. */
const FAULT_MS = 400;
/** Each prepares a fault. What it returns causes the fault, and resolves when that has ended. */
const FAULTS = [
  ['killed', prepareRestart],
  [
    'paused',
    async (at: ClusterContext, { id }: LocalNodeSpec) =>
      () =>
        hang(at, id),
  ],
  ['cut off', async (_: ClusterContext, place: LocalNodeSpec) => () => cutOff(place)],
] as const;
const stream = createStream(Number(values.seed), 'changes');
const problems: string[] = [];
const calls: RegisterCall[] = [];
const slowest = new Map<string, number>();
/** What each key must hold. A key whose last write has failed is left out. */
const written = new Map<string, string>();
let changes = 0;
let requests = 0;

await withScratchCluster(3, async (at, interrupted) => {
  const places = listNodeSpecs(requireState(at));
  const kv = await connect({ endpoints: places.map(({ endpoint }) => endpoint), zone: ZONE });
  let members: readonly Member[] = places.map(({ id, endpoint, zone }) => ({
    id,
    address: endpoint,
    zone,
  }));
  const machines = [...members, ...(await startSpares(at, 2))];
  const done = new AbortController();
  await useRegister(kv, true);
  const load = [
    ...CONSISTENCY_LEVELS.map((level) => repeat(level, done.signal, () => writeAndRead(kv, level))),
    repeat('scan', done.signal, () => scanRegister(kv)),
    ...[0.5, 0.5, 0].map((writes) =>
      repeat('register', done.signal, () => useRegister(kv, Math.random() < writes)),
    ),
  ];
  // Requests that fail because the cluster is being deleted say nothing.
  interrupted.addEventListener('abort', () => done.abort());
  try {
    while (changes < Number(values.changes) && !interrupted.aborted) {
      members = await changeBesideFault(at, members, draw(members, machines));
    }
  } finally {
    done.abort();
    await Promise.all(load);
    await kv.close();
  }
}).catch((error: unknown) => problems.push(`the run ended early: ${String(error)}`));
const verdict = whyNotAtomic(calls);
console.log(`${changes} changes, ${requests} requests, ${problems.length} failed or stale`);
console.log(`${calls.length} calls on one key: ${verdict ?? 'linearizable'}`);
console.log(
  `slowest turn in ms: ${[...slowest].map(([name, ms]) => `${name} ${Math.round(ms)}`).join(', ')}`,
);
for (const problem of problems.slice(0, 10)) console.log(problem);
process.exitCode = problems.length > 0 || verdict !== undefined ? 1 : 0;

/** There are three zones at most, and z1 is never empty. So every level can be asked for. */
function draw(members: readonly Member[], machines: readonly Member[]): MemberChange {
  const [by] = stream.shuffled(machines.filter(({ id }) => !idsOf(members).includes(id)));
  const { id, zone } = stream.pick(members.filter((member) => member.zone !== ZONE));
  if (stream.chance(0.1))
    return { kind: 'zone', id, zone: zone === 'z2' ? 'z3' : 'z2', absent: [] };
  if (by === undefined || (members.length > 3 && stream.chance(0.4)))
    return { kind: 'remove', id, absent: [] };
  return stream.chance(0.5)
    ? { kind: 'add', nodes: [{ ...by, zone }], absent: [] }
    : { kind: 'replace', id: stream.pick(members).id, by, absent: [] };
}

/** Half of the faults come right after the switch. Returns the new members. */
async function changeBesideFault(
  at: ClusterContext,
  before: readonly Member[],
  change: MemberChange,
): Promise<readonly Member[]> {
  const client = createChangeClient(at);
  const joining = 'nodes' in change ? change.nodes : 'by' in change ? [change.by] : [];
  const { id: node } = stream.pick([...before, ...joining]);
  const [fault, prepare] = FAULTS[changes % FAULTS.length] as (typeof FAULTS)[number];
  const disturb = await prepare(at, selectNodeSpecs(requireState(at), [node])[0] as LocalNodeSpec);
  const isLate = stream.chance(0.5);
  const begun = await client.begin(change);
  let disturbed: Promise<number> | undefined;
  let when = '';
  const { members: after } = await client.waitUntilComplete(begun.listVersion, {
    onProgress({ step, listVersion }) {
      if (disturbed !== undefined || listVersion < begun.listVersion + Number(isLate)) return;
      when = step === 'none' ? 'over' : step;
      const beganMs = performance.now();
      disturbed = disturb().then(() => Math.round(performance.now() - beganMs));
      // It is awaited below. Until then a rejection must not end the process.
      disturbed.catch(() => {});
    },
  });
  const ms = await disturbed;
  console.error(`${++changes}: ${begun.change}; ${node} ${fault} for ${ms} ms when ${when}`);
  return after;
}

async function hang(at: ClusterContext, node: string): Promise<void> {
  pause(at, [node]);
  await sleep(FAULT_MS);
  resume(at, [node]);
}

function cutOff({ id: node, endpoint }: LocalNodeSpec): Promise<void> {
  return withNode(endpoint, { timeoutMs: 10_000, identity: undefined }, async (client) => {
    const cut = async () => {
      const others = idsOf((await client.describe()).members).filter((id) => id !== node);
      await client.setFaults({ ...NO_FAULT_SETTINGS, dropTo: others, dropFrom: others });
    };
    // If the switch comes between the two calls, the member that has left cannot be named.
    await cut().catch(cut);
    await sleep(FAULT_MS);
    await client.setFaults(NO_FAULT_SETTINGS);
  });
}

async function repeat(name: string, signal: AbortSignal, work: () => Promise<void>): Promise<void> {
  while (!signal.aborted) {
    const beganMs = performance.now();
    await work().catch((error: unknown) =>
      problems.push(`${name} in change ${changes + 1}: ${String(error)}`),
    );
    slowest.set(name, Math.max(slowest.get(name) ?? 0, performance.now() - beganMs));
    await sleep(Number(values['pause-ms']));
  }
}

/** Also reads a key that was written some changes ago. */
async function writeAndRead(kv: Kv<string>, level: Consistency): Promise<void> {
  const drawKey = (): string => `${level}/${Math.floor(Math.random() * KEYS)}`;
  const changed = drawKey();
  const value = String(++requests);
  written.delete(changed);
  await kv.put(changed, value, { consistency: level });
  if (/THREE|QUORUM|ALL|LINEAR/.test(level)) written.set(changed, value);
  for (const key of [changed, drawKey()]) {
    requests++;
    const found = await kv.get(key, { consistency: level });
    if (found !== (written.get(key) ?? found))
      throw new Error(`read ${found} after ${written.get(key)}`);
  }
}

async function scanRegister(kv: Kv<string>): Promise<void> {
  requests++;
  for await (const { keyText } of kv.scan({ prefix: 'register' }))
    if (keyText === 'register') return;
  throw new Error('the key is missing');
}

async function useRegister(kv: Kv<string>, isWrite: boolean): Promise<void> {
  const level = { consistency: 'LINEARIZABLE' } as const;
  const call = {
    isWrite,
    value: String(++requests),
    beganMs: performance.now(),
    endedMs: Infinity,
  };
  if (isWrite) {
    calls.push(call);
    await kv.put('register', call.value, level);
    call.endedMs = performance.now();
  } else
    calls.push({ ...call, value: await kv.get('register', level), endedMs: performance.now() });
}
