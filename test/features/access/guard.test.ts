// The permission checks of a node, without a server. The caller has a certificate for the name
// `shop`. The custom role `orders` may read one prefix.
//
// A check returns undefined if it allows the call, and otherwise the error. An empty upper bound
// means that a range has no end.

import { status } from '@grpc/grpc-js';
import { expect, test, vi } from 'vitest';
import { Revocations } from '../../../src/core/access/revocations.js';
import { buildRoles, type Roles } from '../../../src/core/access/roles.js';
import { encodeExpectation } from '../../../src/core/paxos/expectation.js';
import { PING_RANGE } from '../../../src/core/reserved-keys.js';
import { AuditLog } from '../../../src/io/audit-log.js';
import {
  DEFAULT_CALL_OPTIONS,
  type NodeGroupPoll,
  type NodeScan,
} from '../../../src/io/messages/link.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { checkAccessChange } from '../../../src/wire/access/access-validation.js';
import { Gate } from '../../../src/wire/server/gate.js';
import { AccessGuard } from '../../../src/wire/access/access-guard.js';
import { GuardedBackend } from '../../../src/wire/access/guarded-backend.js';
import { KV_PERMISSIONS } from '../../../src/wire/access/method-rules.js';
import { KV_SERVICE } from '../../../src/wire/messages/services.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { FakeCoordinator, recordOf, text, welcomeOf } from '../../support/fake-node.js';

const DEADLINE_MS = 1_000;
const { clock, timers } = createVirtualTime();
const rolesThatRead = (prefix: string): Roles =>
  buildRoles(new Map([['orders', { read: [prefix], write: [] }]]));

/** `roles` returns the node's current roles, or undefined if it has not read the access record. */
function guardOf(role: string, roles: () => Roles | undefined): AccessGuard {
  const principal = { role, name: 'shop', serial: '1', notBeforeMs: 0 };
  const audit = new AuditLog(silentLog, timers);
  const access = { roles, revocations: new Revocations(), audit };
  return new AccessGuard({ from: 'a:1', principal }, access, clock);
}

test('a call on a connection that the node does not know reaches no handler', () => {
  const [get, callback] = [vi.fn(), vi.fn()];
  const gate = new Gate(
    {
      nodeId: 'n1',
      callerOf: () => undefined,
      access: undefined,
      createServices: () => ({ get }),
      clock,
    },
    {} as never,
  );
  const handlers = gate.wrapService(KV_SERVICE, KV_PERMISSIONS, (kv) => kv);
  handlers['get']?.({ getPeer: () => 'a:1' } as never, callback);
  expect(callback.mock.calls).toMatchObject([[{ code: status.UNAUTHENTICATED }]]);
  expect(get).not.toHaveBeenCalled();
});

test('until it has read the access record, a node admits other nodes and serves no key', () => {
  const guard = guardOf('node', () => undefined);
  // The second argument is the permission that the method needs. `audited` is for an admin's
  // actions.
  expect(guard.checkMethod('Peer.Channel', 'node')).toBeUndefined();
  expect(guard.checkMethod('Cluster.Repair', 'audited')?.code).toBe('UNAVAILABLE');
  expect(guard.checkKey('get', text('a'), 'read')?.code).toBe('UNAVAILABLE');
  expect(guard.checkRange('scan', text(''), text(''))?.code).toBe('UNAVAILABLE');
});

test('a call that comes after the revocation is refused, even if its connection is still open', () => {
  const guard = guardOf('admin', () => rolesThatRead(''));
  expect(guard.checkKey('get', text('a'), 'read')).toBeUndefined();
  // Revokes the certificates of `shop` from before the time 1. The caller's is from the time 0.
  guard.access?.revocations.replace(new Map([['shop', { state: 'dated', atMs: 1 }]]));
  expect(guard.checkKey('get', text('a'), 'read')?.code).toBe('UNAUTHENTICATED');
});

test('a role may scan the range of a ping, and no other reserved range', () => {
  const guard = guardOf('orders', () => rolesThatRead('a'));
  // `kv.ping` scans this empty range of reserved keys.
  expect(guard.checkRange('scan', PING_RANGE.gte, PING_RANGE.lt)).toBeUndefined();
  expect(guard.checkRange('scan', PING_RANGE.gte, text(''))?.code).toBe('FORBIDDEN');
  expect(guard.checkRange('scan', text(''), PING_RANGE.lt)?.code).toBe('FORBIDDEN');
});

test('a page is withheld if the caller lost its permission while it waited for the page', async () => {
  let roles = rolesThatRead('a');
  const coordinator = new FakeCoordinator();
  const backend = new GuardedBackend(
    coordinator,
    guardOf('orders', () => roles),
    welcomeOf,
  );
  const page = backend.page(
    { gte: text('a'), lt: text('b'), token: text('') } as NodeScan,
    DEADLINE_MS,
  );
  expect(coordinator.scans).toHaveLength(1);
  roles = rolesThatRead('b');
  expect(await page).toMatchObject({ code: 'FORBIDDEN' });
});

test('each range of a watch group is checked, and a change of the rules withholds its page', async () => {
  let roles = rolesThatRead('a');
  const coordinator = new FakeCoordinator();
  const backend = new GuardedBackend(
    coordinator,
    guardOf('orders', () => roles),
    welcomeOf,
  );
  const poll = (...prefixes: string[]) => {
    const added = prefixes.map((prefix, id) => ({ id, gte: text(prefix), lt: text(`${prefix}z`) }));
    return backend.page({ kind: 'group-poll', group: { added } } as NodeGroupPoll, DEADLINE_MS);
  };
  expect(await poll('a1', 'b', 'a2')).toMatchObject({ kind: 'page' });
  // A range's id is its index. Only the range `b` is outside the role's prefix.
  expect(coordinator.scans).toMatchObject([
    { group: { added: [{ id: 0 }, { id: 2 }] }, forbidden: [1] },
  ]);
  const page = poll();
  roles = rolesThatRead('b');
  expect(await page).toMatchObject({ code: 'STALE' });
});

test('a revocation that was stored while clocks were ahead blocks no later change', () => {
  // The stored revocation is an hour ahead of the node's clock, which is at 0.
  const revoked = { shop: new Date(3_600_000) };
  const value = text(JSON.stringify({ format: 1, revoked }));
  const after = JSON.stringify({ format: 1, revoked: { ...revoked, till: new Date(0) } });
  const options = {
    ...DEFAULT_CALL_OPTIONS,
    level: 'LINEARIZABLE' as const,
    expect: encodeExpectation({ kind: 'value', value }),
  };
  const put = { record: recordOf('access', after, /* wallMs */ 1), options };
  // An accepted change returns its description for the audit log.
  expect(checkAccessChange(put, { wallMs: 0, maxDriftMs: 500 })).toEqual([
    'revoked till at 1970-01-01T00:00:00.000Z',
  ]);
});
