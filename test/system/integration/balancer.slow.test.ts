// Connects the SDK through a TCP proxy that stands in for a load balancer.
//
// The proxy sends each new connection to the next of its targets, and `open` counts its
// connections. The tests share three nodes. `shared.store.partition('n1')` cuts n1 off from its
// peers until the test ends.

import { describe, expect, onTestFinished, test } from 'vitest';
import { connectThrough } from '../../../src/client/connect-through.js';
import { connect, type Kv } from '../../../src/index.js';
import type { Linker } from '../../../src/io/messages/link.js';
import { systemClock as clock } from '../../../src/io/ports/clock.js';
import { systemRandom as random } from '../../../src/io/ports/random.js';
import { systemTimers as timers } from '../../../src/io/ports/timers.js';
import { createGrpcLinker } from '../../../src/wire/links/node-link.js';
import { eventually } from '../../support/eventually.js';
import { freePorts } from '../../support/ports.js';
import { sharedStore } from '../../support/shared-store.js';
import { TcpProxy } from '../../support/tcp-proxy.js';

const shared = sharedStore();
/** So long that no timeout decides a test on a slow machine. */
const PATIENT = { timeoutMs: 40_000 };

const addresses = () => shared.store.endpoints.split(',');
const connectedIdsOf = (kv: Kv<string>) =>
  kv.cluster().members.flatMap(({ id, connected }) => (connected ? [id] : []));

async function startBalancer(...targets: string[]): Promise<TcpProxy> {
  const proxy = await TcpProxy.start(targets);
  onTestFinished(() => proxy[Symbol.dispose]());
  return proxy;
}

/** Connects a client that can reach the proxy, but not the addresses of the members. */
async function connectOnlyThrough({ endpoint }: TcpProxy): Promise<Kv<string>> {
  const nowhere = `127.0.0.1:${(await freePorts(1))[0]}`;
  const real = createGrpcLinker({ clock, timers, random });
  const linker: Linker = {
    open: (to, ...rest) => real.open(to === endpoint ? to : nowhere, ...rest),
  };
  const ports = { clock, timers, random, linker };
  const kv = await connectThrough({ endpoints: endpoint, ...PATIENT }, ports);
  onTestFinished(() => kv.close());
  return kv;
}

test('a client that starts at a balancer links directly to each member, also after a rolling restart', async () => {
  const balancer = await startBalancer(...addresses());
  await using kv = await connect({ endpoints: balancer.endpoint, ...PATIENT });
  const isDirect = () => connectedIdsOf(kv).length === 3 && balancer.open === 0;
  await eventually('all links are direct', isDirect);
  for (const id of ['n1', 'n2', 'n3']) {
    await shared.store.kill(id);
    await kv.put('restarted', id);
    await shared.store.restart(id);
    await eventually(`${id} is connected again`, isDirect);
  }
});

describe('a client that reaches only a balancer', () => {
  test.each(['QUORUM', 'LINEARIZABLE'] as const)(
    'moves its %s requests away from a node that is cut off',
    async (consistency) => {
      const kv = await connectOnlyThrough(await startBalancer(...addresses()));
      shared.store.partition('n1');
      await kv.put(`cut ${consistency}`, 'v', { consistency });
      expect(await kv.get(`cut ${consistency}`, { consistency })).toBe('v');
    },
  );

  test('moves its watch away from a node that is cut off', async () => {
    const kv = await connectOnlyThrough(await startBalancer(...addresses()));
    const other = await shared.connect({ nodes: ['n2', 'n3'] });
    await other.put('watched', 'before');
    const seen: unknown[] = [];
    for await (const event of kv.watch({ key: 'watched' })) {
      if (event.type !== 'put') continue;
      if (event.value === seen.at(-1)) continue;
      if (seen.push(event.value) === 2) break;
      shared.store.partition('n1');
      await other.put('watched', 'after');
    }
    expect(seen).toEqual(['before', 'after']);
  });

  test('leaves a frozen node, though the balancer still sends connections there', async () => {
    const [n1 = '', n2 = ''] = addresses();
    const balancer = await startBalancer(n1, n1, n1, n2);
    const kv = await connectOnlyThrough(balancer);
    balancer.freeze(n1);
    await kv.put('frozen', 'v');
    expect(connectedIdsOf(kv)).toContain('n2');
  });

  test('reconnects when a NAT has forgotten its connection', async () => {
    const tunnel = await startBalancer(addresses()[0] ?? '');
    const kv = await connectOnlyThrough(tunnel);
    await kv.put('forgotten', 'v');
    tunnel.forget();
    expect(await kv.get('forgotten')).toBe('v');
    await eventually('one connection is left', () => tunnel.open === 1);
  });
});
