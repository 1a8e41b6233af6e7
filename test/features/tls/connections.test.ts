// How a node with TLS limits and retires connections, with fake connections in virtual time. To
// retire a connection is to drain it, and to destroy it after a grace period.
import { describe, expect, test } from 'vitest';
import { Revocations } from '../../../src/core/access/revocations.js';
import { AuditLog } from '../../../src/io/audit-log.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { reconnectDelayMs } from '../../../src/wire/connection/connection-manager.js';
import { CONNECTION_LIMITS as limits } from '../../../src/wire/tls/connection-limits.js';
import { ConnectionRegistry } from '../../../src/wire/tls/connection-registry.js';
import { UnauthenticatedConnections } from '../../../src/wire/tls/unauthenticated-connections.js';
import { seededRandom } from '../../support/seeded-random.js';
import { createVirtualTime } from '../../support/virtual-time.js';

/**
 * Creates a registry of authenticated connections. `open` adds one whose certificate is valid for
 * `lifeMs`, and `events` records what happens to each.
 */
function openConnections() {
  const time = createVirtualTime();
  const { clock, timers } = time;
  const revocations = new Revocations();
  const audit = new AuditLog(silentLog, timers);
  const connections = new ConnectionRegistry({
    limits,
    revocations,
    audit,
    log: silentLog,
    clock,
    timers,
    random: seededRandom(1),
  });
  timers.every(limits.checkIntervalMs, () => connections.retireExpiring());
  const events: string[] = [];
  const open = (role: string, name: string, lifeMs: number, outgoing = false): void => {
    const notBeforeMs = clock.wallMs();
    connections.add({
      from: '127.0.0.1:1',
      principal: {
        cluster: 'test',
        role,
        name,
        serial: '01',
        notBeforeMs,
        notAfterMs: notBeforeMs + lifeMs,
      },
      outgoing,
      drain: () => void events.push(`drain ${name}`),
      destroy: () => void events.push(`destroy ${name}`),
    });
  };
  return { time, revocations, connections, events, open };
}

describe('an open connection', () => {
  test('of a client ends within a minute after its certificate expires, and that of a node stays', async () => {
    const { time, events, open } = openConnections();
    open('writer', 'shop', 100_000);
    open('node', 'n2', 100_000);
    await time.advance(99_999);
    expect(events).toEqual([]);
    await time.advance(60_000);
    expect(events).toEqual(['drain shop', 'destroy shop']);
  });

  test('of a peer is retired after a new certificate is loaded, unless the certificate of the peer expires too soon to reconnect', async () => {
    const { time, connections, events, open } = openConnections();
    open('node', 'n2', 1_000);
    open('node', 'n3', 1_000_000);
    connections.retireNodes();
    await time.advance(60_000);
    expect(events).toEqual(['drain n3', 'destroy n3']);
  });

  test('of a revoked name is destroyed at once, whichever side has opened it', () => {
    const { revocations, connections, events, open } = openConnections();
    for (const name of ['n2', 'n3'])
      for (const outgoing of [true, false]) open('node', name, 1_000, outgoing);
    revocations.replace(new Map([['n3', { state: 'revoked', atMs: 0 }]]));
    connections.destroyRevoked();
    expect(events).toEqual(['destroy n3', 'destroy n3']);
  });
});

/**
 * Creates the tracker of unauthenticated connections, for which the address `node` is a member's.
 * `arrive` adds connections, which ask for a handshake if `startsHandshake`. `closed` and `begun`
 * list those that were closed or whose handshake has begun, each as `ADDRESS INDEX`.
 */
function trackUnauthenticated() {
  const time = createVirtualTime();
  const unauthenticated = new UnauthenticatedConnections(
    limits,
    time.timers,
    (address) => address === 'node',
  );
  const [closed, begun]: [string[], string[]] = [[], []];
  const arrive = (address: string, count: number, startsHandshake = false): void => {
    for (let at = 0; at < count; at++) {
      const connection = { address, close: () => void closed.push(`${address} ${at}`) };
      unauthenticated.add(connection);
      if (startsHandshake)
        unauthenticated.queue(connection, () => void begun.push(`${address} ${at}`));
    }
  };
  return { time, closed, begun, arrive };
}

describe('unauthenticated connections', () => {
  test('are closed after 5 s', async () => {
    const { time, closed, arrive } = trackUnauthenticated();
    arrive('a', 1);
    await time.advance(4_999);
    expect(closed).toEqual([]);
    await time.advance(1);
    expect(closed).toEqual(['a 0']);
  });

  test('are limited to 64 per address, and evict only the oldest of their own address', () => {
    const { closed, arrive } = trackUnauthenticated();
    arrive('honest', 1);
    arrive('a', 66);
    expect(closed).toEqual(['a 0', 'a 1']);
  });

  test('are limited to 256 in all, and those of a few addresses cannot evict that of another', () => {
    const { closed, arrive } = trackUnauthenticated();
    arrive('honest', 1);
    for (const address of 'abcdefgh') arrive(address, 100);
    expect(closed).toHaveLength(1 + 8 * 100 - 256);
    expect(closed).not.toContain('honest 0');
  });

  test('of many addresses cannot push out a node, nor a handshake that has just begun', () => {
    const { closed, arrive } = trackUnauthenticated();
    arrive('node', 2);
    arrive('honest', 1, /* startsHandshake */ true);
    for (let at = 0; at < 1_000; at++) arrive(`a${at}`, 1);
    expect(closed).toHaveLength(2 + 1 + 1_000 - 256);
    expect(closed.filter((name) => !name.startsWith('a'))).toEqual([]);
  });

  test('at the limit evict a later connection, and not the slow handshakes that began first', async () => {
    const { time, closed, arrive } = trackUnauthenticated();
    arrive('a', 64, /* startsHandshake */ true);
    await time.advance(4_000);
    arrive('a', 1);
    // The first 32 handshakes, half of the limit per address, are protected from eviction.
    expect(closed).toEqual(['a 32']);
  });

  test('begin 100 handshakes a second, in the order of their arrival', async () => {
    const { time, begun, arrive } = trackUnauthenticated();
    for (const address of 'abcde') arrive(address, 50, /* startsHandshake */ true);
    await time.advance(999);
    expect([begun.length, begun.at(-1)]).toEqual([100, 'b 49']);
    await time.advance(1_500);
    expect(begun).toHaveLength(250);
  });
});

test.each([1, 1_000])(
  '1,000 clients that come in one instant from %i addresses are all let in within 20 s',
  async (addresses) => {
    const handshakeMs = 50;
    const time = createVirtualTime();
    const random = seededRandom(addresses);
    const unauthenticated = new UnauthenticatedConnections(limits, time.timers, () => false);
    let connected = 0;
    const attempt = (address: string, failures: number): void => {
      let cancelHandshake: (() => void) | undefined;
      const close = (): void => {
        cancelHandshake?.();
        // A connection that is closed before its handshake is told that the node is overloaded.
        const isOverloaded = cancelHandshake === undefined;
        const delayMs = reconnectDelayMs(failures + 1, isOverloaded, random.fraction());
        time.timers.after(delayMs, () => attempt(address, failures + 1));
      };
      const connection = { address, close };
      unauthenticated.add(connection);
      unauthenticated.queue(connection, () => {
        cancelHandshake = time.timers.after(handshakeMs, () => {
          unauthenticated.remove(connection);
          connected++;
        });
      });
    };
    for (let at = 0; at < 1_000; at++) attempt(`${at % addresses}`, 0);
    await time.advance(20_000);
    expect(connected).toBe(1_000);
  },
);
