// The CA folder that `kvctl cert` maintains, and identity files. Each test gets a new folder
// `prod`. An identity file has PEM blocks for a private key, its certificate and the trusted CAs,
// in that order. Tests move the time by mocking `Date.now`.
import { chmodSync, copyFileSync, mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { inspect } from 'node:util';
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { CaFolder } from '../../../cli/commands/cert/ca-folder.js';
import { loadConfig } from '../../../cli/commands/serve/config.js';
import { Revocations } from '../../../src/core/access/revocations.js';
import { parseSetting } from '../../../src/node/settings.js';
import { connect } from '../../../src/index.js';
import { expiresSoon, isSignedBy } from '../../../src/wire/tls/certificate.js';
import {
  parseMemberEndpoints,
  parseIdentity,
  type Identity,
} from '../../../src/wire/tls/identity.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { DAY_MS, TestCa } from '../../support/identities.js';
import { openIdentity } from '../../../cli/options/settings.js';
import { tempFolder } from '../../support/temp-folder.js';

const MEMBERS = parseSetting('members', 'n1=127.0.0.1:1/a,n2=[::1]:2/b,n3=localhost:3', 'members');
let home: string;
let prod: string;

const fileOf = (name: string): string => join(prod, `${name}.pem`);
const textOf = (name: string): string => readFileSync(fileOf(name), 'utf8');
const read = (name: string): Identity => parseIdentity(textOf(name));
const blocksOf = (name: string): string[] =>
  textOf(name)
    .split(/(?=-----BEGIN)/)
    .slice(1);
const trusts = (one: Identity, other: Identity): boolean =>
  one.roots.some((root) => isSignedBy(other.certificate, root));

beforeEach(async () => {
  home = tempFolder();
  prod = join(home, 'prod');
  await CaFolder.init(prod, 'prod', MEMBERS);
});

afterEach(() => {
  vi.restoreAllMocks();
  vi.unstubAllEnvs();
});

describe('the folder of a CA', () => {
  test('has files that only their owner can read, and that give a node every setting but its data folder', () => {
    for (const name of ['ca', 'n1', 'admin'])
      expect(statSync(fileOf(name)).mode & 0o777).toBe(0o600);
    const config = loadConfig({
      flags: { identity: fileOf('n2'), data: 'd' },
      environment: {},
      file: undefined,
      isTerminal: false,
    });
    expect(config).toMatchObject({
      cluster: 'prod',
      node: 'n2',
      members: MEMBERS,
      listen: { port: 2 },
    });
    const { certificate, holder } = read('n2');
    expect(certificate.subjectAltName).toBe(
      'URI:quorate://prod/node/n2, DNS:n2, IP Address:0:0:0:0:0:0:0:1, DNS:localhost',
    );
    // The default lifetime.
    expect(holder.notAfterMs - holder.notBeforeMs).toBe(398 * DAY_MS);
  });

  test('never overwrites a key unless it is told to renew', async () => {
    await expect(CaFolder.init(prod, 'prod', MEMBERS)).rejects.toThrow('already exists');
    for (const name of ['ca', 'admin'])
      await expect(CaFolder.open(prod).add(name, 'reader')).rejects.toThrow('already exists');
    await expect(CaFolder.open(prod).renew(['ca'])).rejects.toThrow('not an identity');
    await expect(
      CaFolder.init(join(home, 'b'), 'b', [{ id: 'CA', address: 'localhost:1', zone: 'a' }]),
    ).rejects.toThrow('ca.pem');
  });

  test('gives a new node a member list with its address', async () => {
    await expect(CaFolder.open(prod).add('n4', 'node')).rejects.toThrow('--address');
    await CaFolder.open(prod).add('n4', 'node', /* validForMs */ undefined, {
      id: 'n4',
      address: 'localhost:4',
      zone: 'a',
    });
    expect(parseMemberEndpoints(read('n4'))).toBe('127.0.0.1:1,[::1]:2,localhost:3,localhost:4');
  });

  test('renews certificates in the last third of their lifetime, and old and new files trust each other', async () => {
    await CaFolder.open(prod).add('shop', 'writer', 30 * DAY_MS);
    const [key] = blocksOf('shop');
    const now = vi.spyOn(Date, 'now');
    now.mockReturnValue(Date.now() + 19 * DAY_MS);
    expect(await CaFolder.open(prod).renew('due')).toEqual([]);
    // `Date.now` is already mocked, so this is day 21.
    now.mockReturnValue(Date.now() + 2 * DAY_MS);
    expect(await CaFolder.open(prod).renew('due')).toMatchObject([
      { name: 'shop', role: 'writer' },
    ]);
    const [shop, n1] = [read('shop'), read('n1')];
    expect(blocksOf('shop')[0]).not.toBe(key);
    expect((shop.holder.notAfterMs - Date.now()) / DAY_MS).toBeCloseTo(30, 3);
    expect(shop.roots[0]?.validTo).not.toBe(n1.roots[0]?.validTo);
    expect([trusts(shop, n1), trusts(n1, shop)]).toEqual([true, true]);
  });

  test('counts the lifetime of a certificate from its last renewal, however many there were', async () => {
    await CaFolder.open(prod).add('shop', 'writer', 30 * DAY_MS);
    const now = vi.spyOn(Date, 'now');
    for (let renewals = 0; renewals < 10; renewals++) {
      const renewedAtMs = Date.now();
      // Of 30 days, renewal is due from day 20, and warnings start on day 24.
      const warnsOnDay = (day: number) =>
        expiresSoon(read('shop').holder, renewedAtMs + day * DAY_MS);
      expect([warnsOnDay(23), warnsOnDay(25)]).toEqual([false, true]);
      now.mockReturnValue(renewedAtMs + 19 * DAY_MS);
      expect(await CaFolder.open(prod).renew('due')).toEqual([]);
      now.mockReturnValue(renewedAtMs + 21 * DAY_MS);
      expect(await CaFolder.open(prod).renew('due')).toMatchObject([{ name: 'shop' }]);
    }
  });

  // Revokes the certificates of `admin` from before tomorrow, as release 0.11.0 would.
  const dated = new Map([['admin', { state: 'dated', atMs: Date.now() + DAY_MS } as const]]);

  test.each<[string, (folder: CaFolder) => Promise<unknown>]>([
    ['what is due', (folder) => folder.renew('due')],
    ['all', (folder) => folder.renew('all', { validForMs: DAY_MS })],
    ['the member list', (folder) => folder.renew('all', { members: MEMBERS.slice(1) })],
    ['the CA', (folder) => folder.replaceCa()],
    ['it by name', (folder) => folder.renew(['admin'])],
    [
      'it by name, and knows the revocations',
      (folder) => folder.renew(['admin'], { fetchRevocations: async () => dated }),
    ],
  ])('readmits no revoked name when it renews %s', async (_, renew) => {
    const revocations = new Revocations();
    revocations.replace(dated);
    const now = vi.spyOn(Date, 'now');
    for (let run = 0; run < 3; run++) {
      const before = read('admin').holder;
      now.mockReturnValue(Date.now() + 300 * DAY_MS);
      await renew(CaFolder.open(prod));
      const { holder } = read('admin');
      expect(holder.serial).not.toBe(before.serial);
      expect(revocations.findRejectionReason(holder)).toContain('admin was revoked');
    }
  });

  test('does not lengthen the validity period, if it knows the revocations', async () => {
    const now = vi.spyOn(Date, 'now');
    for (const fetchRevocations of [undefined, async () => dated, async () => dated]) {
      now.mockReturnValue(Date.now() + 300 * DAY_MS);
      await CaFolder.open(prod).renew('due', { fetchRevocations });
      const { notBeforeMs, notAfterMs } = read('n1').holder;
      expect(Math.round((notAfterMs - notBeforeMs) / DAY_MS)).toBe(fetchRevocations ? 398 : 698);
    }
  });

  test("reports the nodes whose kept start makes their period too long for Apple's verifier", async () => {
    const now = vi.spyOn(Date, 'now');
    const reported: string[][] = [];
    for (const fetchRevocations of [undefined, undefined, async () => new Map()]) {
      now.mockReturnValue(Date.now() + 300 * DAY_MS);
      const names: string[] = [];
      const onLongPeriod = (name: string) => void names.push(name);
      await CaFolder.open(prod).renew('due', { fetchRevocations, onLongPeriod });
      reported.push(names);
    }
    expect(reported).toEqual([[], ['n1', 'n2', 'n3'], []]);
  });

  test('renews a certificate that a wrong clock had dated in the future so that it is valid at once', async () => {
    const now = vi.spyOn(Date, 'now').mockReturnValue(Date.now() + 100 * DAY_MS);
    await CaFolder.open(prod).add('shop', 'writer');
    now.mockRestore();
    await CaFolder.open(prod).renew('all');
    expect(read('shop').holder.notBeforeMs).toBeLessThanOrEqual(Date.now());
  });

  test('replaces the CA in three runs, each of which works together with the one before', async () => {
    const first = read('n1');
    for (const run of [1, 2, 3]) {
      const before = read('n1');
      expect((await CaFolder.open(prod).replaceCa()).run).toBe(run);
      expect([trusts(before, read('n2')), trusts(read('n2'), before)]).toEqual([true, true]);
    }
    expect(trusts(read('n2'), first)).toBe(false);
    // Only the key and the certificate of the new CA are left.
    expect(blocksOf('ca')).toHaveLength(2);
  });

  test('signs no file that another CA has issued', async () => {
    writeFileSync(fileOf('x'), await (await TestCa.create()).identity('admin', 'x'));
    const before = textOf('admin');
    await expect(CaFolder.open(prod).renew('all')).rejects.toThrow('signed by another CA');
    expect(textOf('admin')).toBe(before);
  });
});

describe('an identity', () => {
  test.each<[string, (text: string) => string | Buffer]>([
    ['a byte order mark and CRLF', (text) => `\uFEFF${text.replaceAll('\n', '\r\n')}`],
    ['UTF-16', (text) => Buffer.from(`\uFEFF${text}`, 'utf16le')],
    ['indentation', (text) => text.replaceAll(/^/gm, '  ')],
    ['spaces for line breaks', (text) => text.replaceAll('\n', ' ')],
    [
      'its blocks in another order',
      (text) =>
        text
          .split(/(?=-----BEGIN)/)
          .reverse()
          .join(''),
    ],
  ])('is read from a file with %s', (_, change) => {
    writeFileSync(fileOf('x'), change(textOf('admin')));
    const { holder, members } = read('admin');
    expect(new IdentitySource(fileOf('x')).identity).toMatchObject({ holder, members });
  });

  test('is read from a folder as cert-manager writes it, and from text with escaped line breaks', () => {
    ['tls.key', 'tls.crt', 'ca.crt'].forEach((name, at) =>
      writeFileSync(join(home, name), blocksOf('n1')[at] ?? ''),
    );
    for (const given of [home, textOf('n1').replaceAll('\n', '\\n')]) {
      expect(new IdentitySource(given).identity.holder).toEqual(read('n1').holder);
    }
  });

  test('that is cut off after any line is refused, also with two CAs', async () => {
    await CaFolder.open(prod).replaceCa();
    const lines = textOf('n1').trim().split('\n');
    for (let count = 0; count < lines.length; count++) {
      // Every message about a bad identity starts with "it" or "its".
      expect(() => parseIdentity(lines.slice(0, count).join('\n'))).toThrow(/^its? /);
    }
  });

  test('never shows its key, when it is printed or refused', async () => {
    const text = textOf('admin');
    const encoded = Buffer.from(text).toString('base64');
    // Cut off, without dashes, in Base64, and with the certificate of another key.
    const wrong = [
      text.slice(0, 600),
      text.replaceAll('-', ''),
      encoded,
      `${blocksOf('admin')[0]}${blocksOf('n1').slice(1).join('')}`,
    ];
    const errors = await Promise.all(
      wrong.map((identity) => connect({ identity }).catch((error: unknown) => error)),
    );
    expect(errors).toMatchObject(wrong.map(() => ({ code: 'INVALID_ARGUMENT' })));
    const shown = inspect([errors, new IdentitySource(text), read('admin')], { depth: 9 });
    // Two samples of the private key: one line as it is, and a piece of the Base64 form.
    expect(shown).not.toContain(text.split('\n')[3]);
    expect(shown).not.toContain(encoded.slice(200, 240));
  });

  test('in ~/.quorate is found by its name, and is refused if others can read it', () => {
    vi.stubEnv('HOME', home);
    const context = join(home, '.quorate', 'prod.pem');
    mkdirSync(join(home, '.quorate'));
    copyFileSync(fileOf('admin'), context);
    expect(openIdentity('prod').identity.holder.name).toBe('admin');
    for (const file of [context, fileOf('admin')]) chmodSync(file, 0o644);
    expect(() => openIdentity('prod')).toThrow('other users can read');
    expect(openIdentity(fileOf('admin')).findExposedKeyFile()).toBe(fileOf('admin'));
  });
});
