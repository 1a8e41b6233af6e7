// Which certificates a node and its clients accept from each other. `allWays` connects in three
// ways, and returns for each `admitted` or the error. `refused(why)` matches three refusals. The
// identity '' means no TLS, and `days(from, until)` is a validity period in days from now.
// `verdictOn` returns the refusal that a node sends on a raw socket.
import { once } from 'node:events';
import { createServer, type Socket } from 'node:net';
import { createServer as createTlsServer } from 'node:tls';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { connect, type KvError } from '../../../src/index.js';
import { systemClock } from '../../../src/io/ports/clock.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers } from '../../../src/io/ports/timers.js';
import { PeerLink, type PeerLinkState } from '../../../src/wire/links/peer-link.js';
import { dial } from '../../../src/wire/tls/dial.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { eventually } from '../../support/eventually.js';
import { days, TestCa, type IdentityOptions } from '../../support/identities.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { askAs } from '../../support/unary-calls.js';
import { listening, openTcp, openTls, verdictOn } from './raw-sockets.js';
import { NO_FAULTS } from '../../../src/wire/links/link-faults.js';

const ADMITTED = ['admitted', 'admitted', 'admitted'];

describe.each([
  ['only TLS', false],
  ['TLS and plain connections', true],
])('in a cluster that accepts %s', (_, insecure) => {
  let cluster: InProcessCluster;
  let n1: string;

  beforeAll(async () => {
    cluster = await InProcessCluster.start(3, { tls: true, flags: { insecure } });
    n1 = cluster.node().endpoint;
  });
  afterAll(() => cluster[Symbol.asyncDispose]());

  /** Opens a channel between nodes, and greets as n2. */
  async function asPeer(identity: string, address = n1): Promise<string> {
    const facts = await askAs(cluster.fileOf('n1'), n1, (client) => client.describe());
    const { kind, reason } = await new Promise<PeerLinkState>((resolve) => {
      const link = new PeerLink({
        clusterIdentity: () => '',
        faults: NO_FAULTS,
        nodeId: 'n1',
        selfId: 'n2',
        address,
        facts,
        tls: identity === '' ? undefined : { identity: new IdentitySource(identity) },
        limits: DEFAULT_LIMITS,
        clock: systemClock,
        timers: systemTimers,
        random: systemRandom,
        onState: (state) => void link.close(0).then(() => resolve(state)),
      });
    });
    return kind === 'connected' ? 'admitted' : `${kind}: ${reason}`;
  }

  /** Connects with this identity as an SDK, with a unary call, and as a node. */
  function allWays(identity: string, endpoint = n1, connectTimeoutMs = 30_000): Promise<string[]> {
    return Promise.all([
      resultOf(
        connect({ endpoints: endpoint, identity, connectTimeoutMs }).then((kv) => kv.close()),
      ),
      resultOf(askAs(identity, endpoint, (client) => client.describe())),
      asPeer(identity, endpoint),
    ]);
  }

  test('a valid identity is admitted in all three ways, and its write reaches all replicas', async () => {
    expect(await allWays(cluster.fileOf('n2'))).toEqual(ADMITTED);
    const identity = `members: n1=${n1}/a\n${await cluster.ca.identity('writer', 'shop')}`;
    await using kv = await connect({ identity, consistency: 'ALL', timeoutMs: 30_000 });
    await kv.put('large', 'x'.repeat(1_000_000));
    expect(await kv.get('large')).toHaveLength(1_000_000);
    expect(cluster.log.join('\n')).toContain('"audit":"connected","who":"writer/shop"');
  });

  test(`a client without TLS is ${insecure ? 'admitted' : 'told to give an identity'}`, async () => {
    expect(await allWays('')).toEqual(
      insecure ? ADMITTED : refused('n1 refused: .*QUORATE_IDENTITY'),
    );
  });

  test.each([
    [
      'has expired',
      days(-2, -1),
      'n1 refused: the certificate of n2 expired at .*Z, and it is .*Z now',
    ],
    ['is not valid yet', days(1, 2), 'n1 refused: .* not valid before .*Z, and it is .*Z now'],
    ['is of another cluster', { uris: ['quorate://other/node/n2'] }, 'cluster test, not to other'],
  ])('a certificate that %s is refused with the reason', async (_what, options, why) => {
    expect(await allWays(await cluster.ca.identity('node', 'n2', options))).toEqual(refused(why));
  });

  test('a certificate of another CA is refused, whether it has expired or not', async () => {
    const other = await TestCa.create();
    const signed = (options: IdentityOptions) =>
      other.identity('node', 'n2', { alsoTrusts: cluster.ca, ...options });
    expect(await allWays(await signed({}))).toEqual(refused('n1 refused: .* not signed by'));
    expect(await allWays(await signed(days(-2, -1)))).toEqual(refused('n1 refused: '));
  });

  test.each([
    ['no URI of Quorate', ['spiffe://test/admin/a'], 'exactly one URI'],
    ['two URIs', ['quorate://test/reader/a', 'quorate://test/admin/a'], 'exactly one URI'],
    ['a good and a bad URI', ['quorate://test/reader/a', 'quorate://test/a,b'], 'exactly one URI'],
    ['a URI with a comma', ['x://y, URI:quorate://test/admin/a'], 'exactly one URI'],
    ['the URI of another cluster', ['quorate://other/admin/a'], 'cluster other, not to test'],
  ])('a certificate with %s never reaches HTTP/2', async (_what, uris, why) => {
    expect(
      await verdictOn(openTls(n1, await cluster.ca.identity('admin', 'a', { uris }))),
    ).toContain(why);
  });

  test('TLS without a certificate never reaches HTTP/2, and neither does TLS 1.2', async () => {
    expect(await verdictOn(openTls(n1))).toBe('n1 refused: no certificate was presented');
    const old = openTls(n1, await cluster.ca.identity('admin', 'a'), { maxVersion: 'TLSv1.2' });
    await expect(verdictOn(old)).rejects.toThrow('protocol version');
  });

  test('an earlier session does not stand in for a certificate that has expired', async () => {
    const first = openTls(n1, await cluster.ca.identity('admin', 'a')).resume();
    const [session] = (await once(first, 'session')) as [Buffer];
    const second = openTls(n1, await cluster.ca.identity('admin', 'a', days(-2, -1)), { session });
    expect(await verdictOn(second)).toContain('expired at');
    first.destroy();
  });

  test.each([
    [
      "a client's certificate",
      () => cluster.ca.identity('admin', 'n1'),
      'not issued for this side',
    ],
    [
      "a server's certificate of another role",
      () => cluster.ca.identity('admin', 'n1', { hosts: ['n1'] }),
      'role admin, not node',
    ],
    ['an expired certificate', () => cluster.ca.identity('node', 'n1', days(-2, -1)), 'expired at'],
    [
      'a certificate of another CA',
      async () => (await TestCa.create()).identity('node', 'n1'),
      'not signed by',
    ],
  ])('a server with %s is not sent a byte', async (_what, make, why) => {
    const pem = await make();
    const heard = new Heard();
    using server = await listening(createTlsServer({ key: pem, cert: pem }, heard.from));
    expect(await allWays(cluster.fileOf('n2'), server.endpoint)).toEqual(
      refused(`not trusted: .*${why}`),
    );
    expect(heard.text).toBe('');
  });

  test('a server that answers without TLS, or resets handshakes, gets no HTTP/2', async () => {
    const heard = new Heard();
    // An empty SETTINGS frame, with which an HTTP/2 server without TLS would begin.
    const settingsFrame = Buffer.from('000000040000000000', 'hex');
    using plain = await listening(createServer((tcp) => heard.from(tcp).write(settingsFrame)));
    using resetting = await listening(
      createServer((tcp) => heard.from(tcp).once('data', () => tcp.resetAndDestroy())),
    );
    expect(await allWays(cluster.fileOf('n2'), plain.endpoint)).toEqual(
      refused('answers without TLS'),
    );
    expect(
      await allWays(cluster.fileOf('n2'), resetting.endpoint, /* connectTimeoutMs */ 200),
    ).not.toContain('admitted');
    expect(heard.text).not.toBe('');
    expect(heard.text).not.toContain('HTTP/2');
  });

  test('a handshake does not count if its CA has lost trust meanwhile', async () => {
    const identity = new IdentitySource(
      cluster.write('a', await cluster.ca.identity('admin', 'a')),
    );
    const next = await (await TestCa.create()).identity('admin', 'a');
    const tcp = openTcp(n1);
    await once(tcp, 'connect');
    const dialled = resultOf(
      dial(
        tcp,
        n1,
        { identity },
        (socket) => socket,
        () => Promise.reject(new Error('unused')),
      ),
    );
    // While the handshake runs, the client loads an identity that trusts only another CA.
    cluster.write('a', next);
    identity.refresh();
    expect(await dialled).toContain('replaced during the handshake');
    tcp.destroy();
  });

  test('a node refuses a server at the address of n3 that presents the certificate of n2', async () => {
    const pem = await cluster.ca.identity('node', 'n2');
    const n3 = cluster.node('n3');
    await n3.stop();
    const server = createTlsServer({ key: pem, cert: pem }, new Heard().from);
    server.listen(Number(n3.endpoint.split(':')[1]), '127.0.0.1');
    const seen = async () =>
      (await cluster.node().status()).peers.find(({ nodeId }) => nodeId === 'n3');
    await eventually('n1 refuses', async () => (await seen())?.state === 'refused');
    expect((await seen())?.reason).toContain('it is node n2, not n3');
    server.close();
  });
});

test('an outage stays UNAVAILABLE although one of three nodes has an expired certificate', async () => {
  const ca = await TestCa.create();
  const pem = await ca.identity('node', 'n1', days(-2, -1));
  using n1 = await listening(createTlsServer({ key: pem, cert: pem }, new Heard().from));
  using n2 = await listening(createServer((tcp) => tcp.destroy()));
  using n3 = await listening(createServer((tcp) => tcp.destroy()));
  const endpoints = [n1, n2, n3].map(({ endpoint }) => endpoint);
  const identity = await ca.identity('writer', 'shop');
  // Doubles the timeout until it is long enough for a handshake on this machine.
  let connectTimeoutMs = 50;
  let result = '';
  await eventually('the SDK has seen the certificate', async () => {
    connectTimeoutMs *= 2;
    result = await resultOf(connect({ endpoints, identity, connectTimeoutMs }));
    return result.includes('expired at');
  });
  expect(result).toMatch(/^UNAVAILABLE: /);
});

test('a client without an identity hears why, even if the refusal is slower than its backoff', async () => {
  const refusal = 'n1 refused: it accepts only TLS. Give an identity\n';
  using slow = await listening(
    createServer((tcp) =>
      tcp.on('error', () => {}).once('data', () => setTimeout(() => tcp.end(refusal), 400)),
    ),
  );
  expect(await resultOf(askAs('', slow.endpoint, (client) => client.describe()))).toMatch(
    /^UNAUTHENTICATED: .*only TLS/,
  );
});

function resultOf(attempt: Promise<unknown>): Promise<string> {
  return attempt.then(
    () => 'admitted',
    ({ code, message }: KvError) => `${code}: ${message}`,
  );
}

function refused(why: string): unknown[] {
  return ['UNAUTHENTICATED', 'UNAUTHENTICATED', 'refused'].map((how): unknown =>
    expect.stringMatching(`^${how}: .*${why}`),
  );
}

/** Everything that a server of the test has received. */
class Heard {
  text = '';
  readonly from = (socket: Socket): Socket =>
    socket
      .on('error', () => {})
      .on('data', (bytes) => {
        this.text += bytes.toString('latin1');
      });
}
