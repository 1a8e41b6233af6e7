// A session, or a read with `minVersion`, waits for a version that it has seen. These tests check
// that it waits only as long as that write can still arrive.
//
// The outcome `none` means that a failed request had no effect. A client should try again only if
// the error is `retryable`.

import { expect, test } from 'vitest';
import type { Kv, KvError, Version } from '../../../src/index.js';
import { SortedEntries } from '../../sim/world/sorted-entries.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';

const NODES = ['n1', 'n2', 'n3'];
/** Keeps anti-entropy from copying the record to other replicas. */
const NO_REPAIR = { antiEntropyMs: 86_400_000 };

const failureOf = (call: Promise<unknown>) =>
  call.catch((error: unknown) => error) as Promise<KvError>;

function countReads({ world }: SimCluster): number {
  return world.nodes.reduce((sum, { node }) => sum + (node?.coordinator.counters.reads ?? 0), 0);
}

/**
 * Stores `cart` on n1 alone, as a write at ONE may, and returns a session that has read it. Then
 * stops n1.
 */
async function seeOnOneReplica(sim: SimCluster, kv: Kv<string>) {
  await sim.store(['n1'], 'cart', 'lamp');
  const session = kv.session();
  for (const id of ['n2', 'n3']) sim.machine(id).crash(/* powerLoss */ false);
  const { version } = (await session.getEntry('cart')) as { version: Version };
  sim.machine('n1').crash(/* powerLoss */ false);
  await start(sim, ['n2', 'n3']);
  return { session, version };
}

/** Restarts these nodes, and gives them time to settle. */
async function start(sim: SimCluster, ids: readonly string[]): Promise<void> {
  for (const id of ids) sim.machine(id).start();
  await sim.until(() => ids.every((id) => sim.machine(id).node?.replica.connected));
  await sim.sleep(3_000);
}

async function startEmpty(sim: SimCluster, ids: readonly string[]): Promise<void> {
  for (const id of ids) sim.machine(id).disk.restore(new SortedEntries(), 'intact');
  if (ids.length === NODES.length) sim.machine('n1').repeatInit();
  await start(sim, ids);
}

test.each([
  ['the only disk that held it', ['n1'], 'STALE'],
  ['the whole cluster', NODES, 'WRONG_CLUSTER'],
])('a session whose write was lost with %s fails at once, and a new one works', (_, lost, code) =>
  withSimCluster(3, NO_REPAIR, async (sim) => {
    const { session } = await seeOnOneReplica(sim, await sim.connect());
    const token = await session.token();
    // n1 is down already.
    for (const id of lost.slice(1)) sim.machine(id).crash(/* powerLoss */ false);
    await startEmpty(sim, lost);
    const kv = await sim.connect();

    const reads = countReads(sim);
    const error = await failureOf(kv.session(token).get('cart'));
    expect(error).toMatchObject({ code: 'STALE', outcome: 'none', retryable: false });
    expect(error.message).toMatch(/start a new session/i);
    expect(error.advice).toMatch(/kv\.session\(\)/);
    // A single read: the client did not retry.
    expect(countReads(sim) - reads).toBe(1);
    // The session's own connection does not move to a new cluster.
    expect(await failureOf(session.get('cart', { maxStaleMs: 0 }))).toMatchObject({
      code,
      retryable: false,
    });

    const renewed = kv.session();
    expect(await renewed.get('cart')).toBeUndefined();
    await renewed.put('cart', 'desk');
    expect(await kv.session(await renewed.token()).get('cart')).toBe('desk');
  }),
);

test('a session whose write is on an unreachable replica is told to retry, and that works', () =>
  withSimCluster(3, NO_REPAIR, async (sim) => {
    const { session } = await seeOnOneReplica(sim, await sim.connect());
    const error = await failureOf(session.get('cart', { timeoutMs: 500 }));
    expect(error).toMatchObject({ code: 'STALE', retryable: true });
    expect(error.advice).toMatch(/may be on n1\b.*Retry.*If .*start a new session/);

    const waiting = session.get('cart', { timeoutMs: 20_000 });
    await sim.sleep(500);
    sim.machine('n1').start();
    expect(await waiting).toBe('lamp');
  }));

test('a read with minVersion waits for a write that may still arrive, but not for an older one', () =>
  withSimCluster(3, NO_REPAIR, async (sim) => {
    const kv = await sim.connect();
    const recent = { wallMs: sim.wallMs, logical: 0, writerHi: 1, writerLo: 1 };
    const error = await failureOf(kv.get('cart', { minVersion: recent, timeoutMs: 300 }));
    expect(error).toMatchObject({ code: 'STALE', retryable: true });
    expect(error.advice).toMatch(/in flight.*without minVersion/);

    const reads = countReads(sim);
    const old = { ...recent, wallMs: recent.wallMs - 3_600_000 };
    const lost = await failureOf(kv.get('cart', { minVersion: old }));
    expect(lost).toMatchObject({ code: 'STALE', retryable: false });
    expect(lost.advice).toMatch(/without minVersion/);
    expect(countReads(sim) - reads).toBe(1);
    expect(await kv.get('cart')).toBeUndefined();

    const waiting = kv.get('cart', { minVersion: recent });
    await sim.sleep(100);
    await kv.put('cart', 'lamp', { version: recent });
    expect(await waiting).toBe('lamp');
  }));
