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
  test('of a client ends within a minute after its certificate, and that of a node stays', async () => {
    const { time, events, open } = openConnections();
    open('writer', 'shop', 100_000);
    open('node', 'n2', 100_000);
    await time.advance(99_999);
    expect(events).toEqual([]);
    await time.advance(60_000);
    expect(events).toEqual(['drain shop', 'destroy shop']);
  });

  test('is retired after a rotation only if its node can come back', async () => {
    const { time, connections, events, open } = openConnections();
    open('node', 'n2', 1_000);
    open('node', 'n3', 1_000_000);
    connections.retireNodes();
    await time.advance(60_000);
    expect(events).toEqual(['drain n3', 'destroy n3']);
  });

  test('of a revoked name is destroyed at once, whichever side has opened it', () => {
    const { time, revocations, connections, events, open } = openConnections();
    for (const name of ['n2', 'n3'])
      for (const outgoing of [true, false]) open('node', name, 1_000, outgoing);
    revocations.replace(new Map([['n3', time.clock.wallMs() + 1]]));
    connections.destroyRevoked();
    expect(events).toEqual(['destroy n3', 'destroy n3']);
  });
});

function crowd() {
  const time = createVirtualTime();
  const strangers = new UnauthenticatedConnections(
    limits,
    time.timers,
    (address) => address === 'node',
  );
  const [closed, begun]: [string[], string[]] = [[], []];
  const arrive = (address: string, count: number, speaks = false): void => {
    for (let at = 0; at < count; at++) {
      const stranger = { address, close: () => void closed.push(`${address} ${at}`) };
      strangers.add(stranger);
      if (speaks) strangers.queue(stranger, () => void begun.push(`${address} ${at}`));
    }
  };
  return { time, closed, begun, arrive };
}

describe('unauthenticated connections', () => {
  test('are closed after 5 s', async () => {
    const { time, closed, arrive } = crowd();
    arrive('a', 1);
    await time.advance(4_999);
    expect(closed).toEqual([]);
    await time.advance(1);
    expect(closed).toEqual(['a 0']);
  });

  test('are limited to 64 per address, and evict only the oldest of their own address', () => {
    const { closed, arrive } = crowd();
    arrive('honest', 1);
    arrive('a', 66);
    expect(closed).toEqual(['a 0', 'a 1']);
  });

  test('are limited to 256 in all, and those of a few addresses cannot evict that of another', () => {
    const { closed, arrive } = crowd();
    arrive('honest', 1);
    for (const address of 'abcdefgh') arrive(address, 100);
    expect(closed).toHaveLength(801 - 256);
    expect(closed).not.toContain('honest 0');
  });

  test('of many addresses cannot push out a node, nor a handshake that has just begun', () => {
    const { closed, arrive } = crowd();
    arrive('node', 2);
    arrive('honest', 1, true);
    for (let at = 0; at < 1_000; at++) arrive(`a${at}`, 1);
    expect(closed).toHaveLength(1_003 - 256);
    expect(closed.filter((name) => !name.startsWith('a'))).toEqual([]);
  });

  test('at the limit evict one that still waits for its handshake, and not a slow handshake', async () => {
    const { time, closed, arrive } = crowd();
    arrive('a', 64, true);
    await time.advance(4_000);
    arrive('a', 1);
    expect(closed).toEqual(['a 32']);
  });

  test('begin 100 handshakes a second, in the order of their arrival', async () => {
    const { time, begun, arrive } = crowd();
    for (const address of 'abcde') arrive(address, 50, true);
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
    const strangers = new UnauthenticatedConnections(limits, time.timers, () => false);
    let connected = 0;
    const attempt = (address: string, failures: number): void => {
      let cancelHandshake: (() => void) | undefined;
      const close = (): void => {
        cancelHandshake?.();
        const wasTold = cancelHandshake === undefined;
        const delayMs = reconnectDelayMs(failures + 1, wasTold, random.fraction());
        time.timers.after(delayMs, () => attempt(address, failures + 1));
      };
      const stranger = { address, close };
      strangers.add(stranger);
      strangers.queue(stranger, () => {
        cancelHandshake = time.timers.after(handshakeMs, () => {
          strangers.remove(stranger);
          connected++;
        });
      });
    };
    for (let at = 0; at < 1_000; at++) attempt(`${at % addresses}`, 0);
    await time.advance(20_000);
    expect(connected).toBe(1_000);
  },
);
