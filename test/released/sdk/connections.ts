import assert from 'node:assert/strict';
import { trace } from '@opentelemetry/api';
import { connect, createClient, ERROR_CODES, jsonCodec, KvError } from 'quorate';
import type * as Q from 'quorate';
import { signal, type Kv } from './shared.js';

export async function failures(kv: Kv, endpoints: string): Promise<void> {
  const controller = new AbortController();
  controller.abort('enough');
  const error = await kv.put('released/failed', 'x', { signal: controller.signal }).then(
    () => assert.fail('it was cancelled'),
    (reason: unknown) => reason,
  );
  assert.ok(error instanceof KvError && error instanceof Error && error.name === 'KvError');
  const code: Q.ErrorCode = error.code;
  const outcome: Q.Outcome = error.outcome;
  assert.deepEqual(
    [code, outcome, error.retryable, error.cause],
    ['CANCELLED', 'none', false, 'enough'],
  );
  assert.equal(ERROR_CODES[code].retryable, error.retryable);
  assert.equal(ERROR_CODES[code].advice, error.advice);
  const details: Q.KvErrorDetails = {
    outcome: 'unknown',
    node: 'n1',
    receipt: { coordinator: 'n1', needed: 2, answered: 1, replicas: [] },
    version: { wallMs: 1, logical: 0, writerHi: 0, writerLo: 1 },
    requestId: 'id',
    cause: error,
    advice: 'Wait.',
  };
  const made = new KvError('NO_QUORUM', 'too few', details);
  const { node, receipt, version, requestId, cause, advice } = made;
  assert.deepEqual(
    { outcome: made.outcome, node, receipt, version, requestId, cause, advice },
    details,
  );
  await assert.rejects(connect({ endpoints, signal: controller.signal }), { code: 'CANCELLED' });
}

export async function invalidArguments(kv: Kv): Promise<void> {
  const misspelt = { timeoutMs: 20_000, ttl: 1 };
  await assert.rejects(kv.put('strict', 'v', misspelt), { code: 'INVALID_ARGUMENT' });
  await assert.rejects(kv.put('strict', 'v', { ttlMs: -1 }), { field: 'ttlMs' });
  const details: Q.KvErrorDetails = { socketError: 'ECONNREFUSED' };
  const { socketError, field } = new KvError('UNAVAILABLE', 'refused', details);
  assert.deepEqual([socketError, field], ['ECONNREFUSED', undefined]);
}

export function madeErrors(): void {
  const code: Q.ErrorCode = 'DISK_FULL';
  assert.equal(new KvError(code, 'no space').retryable, false);
  assert.equal(new KvError('STALE', 'a write is lost', { retryable: false }).retryable, false);
  const { FORBIDDEN, UNAUTHENTICATED, PLACEMENT_CHANGED } = ERROR_CODES;
  assert.ok(!FORBIDDEN.retryable && !UNAUTHENTICATED.retryable && PLACEMENT_CHANGED.retryable);
  // An error of another copy of the SDK has only this mark in common with ours.
  assert.ok({ [Symbol.for('quorate.KvError')]: true } instanceof KvError);
}

export function views(kv: Kv): void {
  const cluster: Q.ClusterView = kv.cluster();
  const { name, id, placementVersion, replicationFactor, members, limits, maxDriftMs } = cluster;
  assert.ok(name !== '' && id !== '' && placementVersion >= 0 && replicationFactor >= 1);
  assert.ok(limits.maxKeyBytes >= 4_096 && limits.maxValueBytes > 0 && maxDriftMs > 0);
  assert.ok(Math.abs(cluster.clockOffsetMs) < 60_000);
  assert.ok(typeof cluster.identity === 'string' && cluster.hedgedRequests >= 0);
  assert.ok(members.every(({ lagging }) => typeof lagging === 'boolean'));
  const refused: readonly Q.RefusedEndpoint[] = cluster.refused;
  for (const { endpoint, code, message } of refused) assert.fail(`${endpoint}: ${code} ${message}`);
  const ids = new Set<string>();
  for (const member of members satisfies readonly Q.MemberView[]) {
    assert.ok(member.address.includes(':') && member.zone !== '' && !member.quarantined);
    assert.ok(!member.connected || (member.roundTripMs ?? 0) >= 0);
    ids.add(member.id);
  }
  for (const replica of kv.preferenceOf('released/key')) assert.ok(ids.has(replica));
}

export async function health(kv: Kv): Promise<void> {
  const ping: Q.PingOptions = { consistency: 'QUORUM', zone: undefined, timeoutMs: 20_000, signal };
  const pong: Q.Pong = await kv.ping(ping);
  assert.ok(pong.elapsedMs >= 0);

  const options: Q.MonitorOptions = {
    consistency: 'ONE',
    timeoutMs: 20_000,
    intervalMs: 10,
    onLost: (error: Q.KvError) => error.code,
    onRegained() {},
  };
  const monitor: Q.Monitor = kv.monitor(options);
  monitor.stop();
}

export async function connections(_kv: Kv, endpoints: string): Promise<void> {
  const defaults: Q.KvDefaults = {
    consistency: 'QUORUM',
    profile: { read: 'QUORUM', write: 'QUORUM' },
    zone: 'z1',
    timeoutMs: 20_000,
  };
  const options = {
    ...defaults,
    endpoints: endpoints.split(','),
    connectTimeoutMs: 20_000,
    identity: '',
    strict: true,
    trace,
    signal,
  } satisfies Q.ConnectOptions;
  const plain: Kv = await connect(endpoints);
  await plain.close();
  await using typed = await connect({ ...options, codec: jsonCodec });
  assert.equal(await typed.with(defaults).get('released/none'), undefined);
  await using lazy = createClient({ endpoints } satisfies Q.ClientOptions);
  assert.deepEqual(lazy.preferenceOf('key'), []);
}
