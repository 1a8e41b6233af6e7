// Applies every ordered pair of faults to three simulated nodes, and compares the console's headline
// and table with what requests do. The nodes do not know that the faults are injected.

import { expect, test } from 'vitest';
import { withClockOffsets } from '../../../cli/admin/clocks.js';
import { buildOverview } from '../../../cli/ui/cluster-overview.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { DEFAULT_CALL_OPTIONS } from '../../../src/io/messages/link.js';
import { reportStatus, type StatusSources } from '../../../src/node/status.js';
import { InjectedFaults } from '../../../src/wire/links/link-faults.js';
import { NO_BYTES, type SimCluster } from '../../sim/world/sim-cluster.js';
import { stampAndPut } from '../../sim/world/unary-put.js';
import { STATUS } from '../../support/fake-node.js';
import { withChangingCluster } from '../membership/changing-cluster.js';
import {
  listFaultPairs,
  nameFaults,
  NODES,
  observeRequests,
  readClaims,
  type Attempt,
  type NodeFault,
} from './fault-pairs.js';

/** Longer than a node remembers the clock of a peer that has gone. */
const SETTLE_MS = 15_000;

function inject(sim: SimCluster, fault: NodeFault): void {
  const machine = sim.machine(fault.node);
  const { network } = machine.parts;
  if (fault.kind === 'kill') machine.crash(/* powerLoss */ false);
  if (fault.kind === 'pause') machine.pause();
  if (fault.kind === 'skew') machine.clock.setSkew(fault.ms);
  for (const { host } of sim.world.nodes.filter((other) => other !== machine)) {
    if (fault.kind === 'delay') network.delay(machine.host, host, fault.ms);
    if (fault.kind !== 'cut') continue;
    network.cut(machine.host, host);
    network.cut(host, machine.host);
  }
}

const listRunning = (sim: SimCluster) =>
  NODES.filter((id) => sim.machine(id).process?.paused === false);

/** Asks the running nodes for their status. It reads real files, so virtual time must stand still. */
async function fetchOverview(sim: SimCluster) {
  const running = listRunning(sim);
  const cluster = sim.node(running[0] as string).buildWelcome();
  const nodes = cluster.members.map(async (member) => {
    const { node, links, clock } = sim.machine(member.id);
    const found = { ...member, endpoint: member.address, roundTripMs: 1 };
    if (!running.includes(member.id)) return { ...found, report: undefined };
    const report = await reportStatus({
      request: { brief: true },
      node,
      links: links?.all,
      clock,
      observer: { load: () => ({ ...STATUS.load, peers: [] }) },
      faults: new InjectedFaults(),
      startedAtMs: 0,
      announcement: { stoppingPeers: [] },
      dataFolder: '.',
      loopbackAddress: '',
      ignoredSettings: [],
      rateLimitedByRole: new Map(),
    } as unknown as StatusSources);
    return { ...found, report, aheadMs: clock.skewMs };
  });
  const status = { cluster, nodes: withClockOffsets(await Promise.all(nodes)) };
  return buildOverview({ ...status, partitions: [], history: [] }, /* halted */ undefined);
}

const attemptOn =
  (sim: SimCluster, sdkWallMs: () => number): Attempt =>
  async (operation, level, via) => {
    const coordinator = sim.node(via).requests;
    const key = Buffer.from(`${operation} ${level} ${via}`);
    const zone = via.replace('n', 'z');
    const deadlineMs = sim.deadlineOn(via);
    const execute = (target: Uint8Array, record: Uint8Array) =>
      new Promise<{ code?: string | undefined }>((onResponse) => {
        const options = { ...DEFAULT_CALL_OPTIONS, level, zone };
        const request = { kind: operation, key: target, record, options, fresh: true } as const;
        coordinator.execute({ ...request, deadlineMs, onResponse });
      });
    if (operation === 'get') return (await execute(key, NO_BYTES)).code === undefined;
    const sdkKey = Buffer.from(`sdk ${level} ${via}`);
    const version = { wallMs: Math.floor(sdkWallMs()), logical: 0, writerHi: 1, writerLo: 1 };
    const answers = await Promise.all([
      execute(sdkKey, encodeRecord(sdkKey, { version, tombstone: false, value: key })),
      stampAndPut(coordinator, { key, value: key, level, zone, onStamp() {} }, deadlineMs),
    ]);
    return answers.every(({ code }) => code === undefined);
  };

const PAIRS = listFaultPairs(/* isOrdered */ true);

test.each(PAIRS.map((faults) => ({ name: nameFaults(faults), faults })))(
  'after $name, requests do what the console says',
  async ({ faults }) => {
    let sim!: SimCluster;
    await withChangingCluster({ zones: ['z1', 'z2', 'z3'], spares: 0 }, async (started) => {
      sim = started;
      for (const fault of faults) {
        inject(sim, fault);
        await sim.sleep(SETTLE_MS);
      }
    });
    const { verdict, tolerance, findings, nodes } = await fetchOverview(sim);
    const claims = readClaims(verdict, tolerance);
    const seen = await sim.world.kernel.run(async () => {
      const kv = await sim.connect(/* awaitsAll */ false);
      await sim.sleep(SETTLE_MS);
      const clientClock = sim.world.clockOf(sim.world.shape.nodes);
      const sdkWallMs = () => clientClock.wallMs() + kv.cluster().clockOffsetMs;
      const account = await observeRequests(listRunning(sim), attemptOn(sim, sdkWallMs));
      for (const consistency of ['ONE', 'QUORUM', 'LINEARIZABLE', 'ALL'] as const) {
        if (claims.levels[consistency] === '0 %') continue;
        await kv.put(consistency, 'a level that is shown as available works', { consistency });
      }
      return account;
    });
    expect(claims).toEqual(seen);
    const hasFailures = Object.values(seen.levels).some((each) => each !== '100 %');
    expect(findings.some(({ fails }) => fails)).toBe(hasFailures);
    // The clocks that are shown differ as the real ones do. A lone clock is unknown.
    const shown = nodes.flatMap(({ id, offsetMs }) =>
      offsetMs === undefined ? [] : offsetMs - sim.machine(id).clock.skewMs,
    );
    expect(shown).toHaveLength(listRunning(sim).length > 1 ? listRunning(sim).length : 0);
    expect(Math.max(...shown) - Math.min(...shown)).toBeLessThan(10);
  },
);
