import { expect, onTestFinished, test } from 'vitest';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { TcpProxy } from '../../support/tcp-proxy.js';
import { createVirtualTime } from '../../support/virtual-time.js';

test('a connection with TLS stays while its node responds, and is replaced when a NAT forgets it', async () => {
  await using cluster = await InProcessCluster.start(1, { tls: true });
  using proxy = await TcpProxy.start([cluster.node().endpoint]);
  const identity = new IdentitySource(await cluster.ca.identity('admin', 'ada'));
  const time = createVirtualTime();
  const { clock, timers } = time;
  const client = openUnaryClient(proxy.endpoint, { timeoutMs: 60_000, identity, clock, timers });
  onTestFinished(() => client.close());
  // Ten seconds of calls, by the client's virtual clock, need only one connection.
  for (let i = 0; i < 80; i++) {
    await client.describe();
    await time.advance(125);
  }
  expect(proxy.dials).toBe(1);

  // The proxy now swallows all bytes of that connection. The client notices the silence, opens a
  // second connection, and fails the pending call once the node responds there.
  proxy.forget();
  const lost = client.describe().catch((error: unknown) => error);
  await time.advance(4_000);
  expect(await lost).toMatchObject({ message: expect.stringContaining('responded on a new one') });
  expect(await client.describe()).toMatchObject({ nodeId: 'n1' });
});
