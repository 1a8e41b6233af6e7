import assert from 'node:assert/strict';
import type * as Q from 'quorate';
import { signal, type Kv } from './shared.js';

const waiting: Q.LockOptions = { ttlMs: 10_000, as: 'the tester', waitMs: 30_000, signal };

export async function locks(kv: Kv): Promise<void> {
  const name = `released-${Date.now()}`;
  const lock: Q.Lock = await kv.lock(name, waiting);
  assert.ok(lock.held && !lock.signal.aborted && lock.name === name);
  const { token } = lock;
  assert.ok(await lock.release());
  {
    await using next = await kv.lock(name);
    assert.ok(next.token > token);
  }
  const election: Q.Election = kv.election(name, { ttlMs: 10_000 });
  assert.equal(election.name, name);
  const leadership: Q.Leadership = await election.campaign('me', { waitMs: 30_000, signal });
  assert.ok(leadership.held && !leadership.signal.aborted && leadership.token !== '');
  for await (const leader of election.observe({ signal })) {
    const seen: Q.Leader | undefined = leader;
    assert.deepEqual(seen, { value: leadership.value, token: leadership.token });
    break;
  }
  assert.ok(await leadership.resign());
}
