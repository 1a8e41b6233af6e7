import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import type { Host } from './host.js';
import { Network } from './network.js';

// Tests the test network itself: the other tests of this folder prove nothing unless its faults
// work.

/** An echo server for UDP and TCP on port 7. It also prints each datagram. */
const ECHO = `
  const udp = require('dgram').createSocket('udp6').bind(7);
  udp.on('message', (text, from) => udp.send(text, from.port, from.address, () => console.log(\`\${text}\`)));
  require('net').createServer((socket) => socket.pipe(socket)).listen(7, () => console.log('ready'));`;

describe.each([4, 6] as const)('on IPv%i', (family) => {
  let network: Network;
  let a: Host;
  let b: Host;
  let echo: ReturnType<Host['start']>;

  beforeAll(async () => {
    network = await Network.create(family);
    [a, b] = [await network.add('a'), await network.add('b')];
    echo = await b.start([process.execPath, '-e', ECHO]).says('ready');
  });
  afterAll(() => network[Symbol.asyncDispose]());

  const bash = (script: string) => a.start(['bash', '-c', script]);
  /** Sends `text` from a to b, and returns the echo, or '' if none arrives in time. */
  const echoOf = (text: string, protocol = 'udp', seconds = 30) =>
    bash(
      `exec 3<>/dev/${protocol}/b/7; echo ${text} >&3; timeout ${seconds} head -1 <&3; true`,
    ).result();

  test('a name follows its host to a new address', async () => {
    const before = b.address;
    await network.move(b);
    expect(b.address).not.toBe(before);
    expect(await a.sh('getent ahosts b')).toContain(b.address);
    expect(await echoOf('moved', 'tcp')).toBe('moved\n');
  });

  test('a cut in one direction lets packets pass in the other', async () => {
    // a receives nothing from b, but b still receives from a.
    const heal = await network.deafen(a, [b]);
    expect(await echoOf('one-way', 'udp', 0.5)).toBe('');
    await echo.says('one-way');
    await heal();
    expect(await echoOf('healed')).toBe('healed\n');
  });

  test('a loss of 50% drops some packets and delivers others', async () => {
    const heal = await network.lose(b, 50);
    await bash('exec 3>/dev/udp/b/7; for i in {1..100}; do echo lossy >&3; done').result();
    await heal();
    expect(await echoOf('last')).toBe('last\n');
    await echo.says('last');
    expect(echo.stdout.match(/lossy/g)?.length).toSatisfy((count) => count > 10 && count < 90);
  });

  test('a delay lengthens the round trip', async () => {
    const heal = await network.delay(b, 120);
    const connect = `curl -s -m 30 -o /dev/null -w '%{time_connect}' http://b:7 || true`;
    expect(Number(await a.sh(connect))).toBeGreaterThanOrEqual(0.12);
    await heal();
  });

  test('a connection that a NAT has forgotten stays open but carries nothing, and a new one works', async () => {
    const { dialled } = a.connections;
    const pipe = "process.stdin.pipe(require('net').connect(7, 'b')).pipe(process.stdout)";
    const old = a.start([process.execPath, '-e', pipe]);
    old.write('before\n');
    await old.says('before');
    await network.forgetConnections(a);
    old.write('after\n');
    expect(await echoOf('new', 'tcp')).toBe('new\n');
    expect(old.stdout).toBe('before\n');
    await eventually('only the old one is open', () => a.sockets === 1);
    // The old connection and the new one.
    expect(a.connections.dialled).toBe(dialled + 2);
  });
});
