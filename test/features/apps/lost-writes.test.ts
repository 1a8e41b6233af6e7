import { expect, test } from 'vitest';
import type { Kv, KvError, Version } from '../../../src/index.js';
import { SortedEntries } from '../../sim/world/sorted-entries.js';
import { onStage, type Stage } from '../../sim/world/stage.js';

const NODES = ['n1', 'n2', 'n3'];
/** Only the scene copies records. */
const NO_REPAIR = { antiEntropyMs: 86_400_000 };

const failureOf = (call: Promise<unknown>) =>
  call.catch((error: unknown) => error) as Promise<KvError>;

function countReads({ world }: Stage): number {
  return world.nodes.reduce((sum, { node }) => sum + (node?.coordinator.counters.reads ?? 0), 0);
}

/** Stores `cart` on n1 alone, as a write at ONE may, and returns a session that has seen it. */
async function seeOnOneReplica(stage: Stage, kv: Kv<string>) {
  await stage.store(['n1'], 'cart', 'lamp');
  const session = kv.session();
  for (const id of ['n2', 'n3']) stage.machine(id).crash(false);
  const { version } = (await session.getEntry('cart')) as { version: Version };
  stage.machine('n1').crash(false);
  await start(stage, ['n2', 'n3']);
  return { session, version };
}

async function start(stage: Stage, ids: readonly string[]): Promise<void> {
  for (const id of ids) stage.machine(id).start();
  await stage.until(() => ids.every((id) => stage.machine(id).node?.replica.connected));
  await stage.sleep(3_000);
}

async function startEmpty(stage: Stage, ids: readonly string[]): Promise<void> {
  for (const id of ids) stage.machine(id).disk.restore(new SortedEntries(), 'intact');
  await start(stage, ids);
}

test.each([
  ['the only disk that held it', ['n1']],
  ['the whole cluster', NODES],
])('a session whose write was lost with %s fails at once, and a new one works', (_, lost) =>
  onStage(3, NO_REPAIR, async (stage) => {
    const { session } = await seeOnOneReplica(stage, await stage.connect());
    const token = await session.token();
    for (const id of lost.slice(1)) stage.machine(id).crash(false);
    await startEmpty(stage, lost);
    const kv = await stage.connect();

    const reads = countReads(stage);
    const error = await failureOf(kv.session(token).get('cart'));
    expect(error).toMatchObject({ code: 'STALE', outcome: 'none', retryable: false });
    expect(error.message).toMatch(/start a new session/i);
    expect(error.advice).toMatch(/kv\.session\(\)/);
    expect(countReads(stage) - reads).toBe(1);
    expect(await failureOf(session.get('cart', { maxStaleMs: 0 }))).toMatchObject({
      advice: error.advice,
    });

    const renewed = kv.session();
    expect(await renewed.get('cart')).toBeUndefined();
    await renewed.put('cart', 'desk');
    expect(await kv.session(await renewed.token()).get('cart')).toBe('desk');
  }),
);

test('a session whose write is on an unreachable replica is told to retry, and that works', () =>
  onStage(3, NO_REPAIR, async (stage) => {
    const { session } = await seeOnOneReplica(stage, await stage.connect());
    const error = await failureOf(session.get('cart', { timeoutMs: 500 }));
    expect(error).toMatchObject({ code: 'STALE', retryable: true });
    expect(error.advice).toMatch(/may be on n1\b.*Retry.*If .*start a new session/);

    const waiting = session.get('cart', { timeoutMs: 20_000 });
    await stage.sleep(500);
    stage.machine('n1').start();
    expect(await waiting).toBe('lamp');
  }));

test('a read with minVersion waits for a write that may still arrive, but not for an older one', () =>
  onStage(3, NO_REPAIR, async (stage) => {
    const kv = await stage.connect();
    const recent = { wallMs: stage.wallMs, logical: 0, writerHi: 1, writerLo: 1 };
    const error = await failureOf(kv.get('cart', { minVersion: recent, timeoutMs: 300 }));
    expect(error).toMatchObject({ code: 'STALE', retryable: true });
    expect(error.advice).toMatch(/in flight.*without minVersion/);

    const reads = countReads(stage);
    const old = { ...recent, wallMs: recent.wallMs - 3_600_000 };
    const lost = await failureOf(kv.get('cart', { minVersion: old }));
    expect(lost).toMatchObject({ code: 'STALE', retryable: false });
    expect(lost.advice).toMatch(/without minVersion/);
    expect(countReads(stage) - reads).toBe(1);
    expect(await kv.get('cart')).toBeUndefined();

    const waiting = kv.get('cart', { minVersion: recent });
    await stage.sleep(100);
    await kv.put('cart', 'lamp', { version: recent });
    expect(await waiting).toBe('lamp');
  }));
