import { execFileSync } from 'node:child_process';
import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { codeOf } from '../support/set-access.js';
import { askAs, SecureNodes } from '../support/secure-nodes.js';
import { text } from '../support/fake-node.js';
import { pathOfReleased, RELEASES } from './releases.js';

const archiveOf = (release: string): string => pathOfReleased(release, 'secured.tar.gz');

test.each(RELEASES.filter((release) => existsSync(archiveOf(release))))(
  'the folder of a secured node of %s keeps its member list, roles and revocations',
  async (release) => {
    await using nodes = await SecureNodes.start(1);
    await nodes.node().stop();
    rmSync(join(nodes.folder, 'n1'), { recursive: true });
    execFileSync('tar', ['-C', nodes.folder, '-xzf', archiveOf(release)]);
    await expect(nodes.restart('n1', { identity: '' })).rejects.toThrow('identity');
    await nodes.restart('n1');
    await nodes.serving();

    const { endpoint } = nodes.node();
    await askAs(await nodes.ca.identity('orders', 'shop'), endpoint, async (n1) => {
      expect((await n1.describe()).members).toMatchObject([{ id: 'n1', zone: 'moved' }]);
      expect((await n1.status()).upgrade?.final).toContain('member-list');
      expect(Buffer.from((await n1.get(text('orders/1'))).value).toString()).toBe('kept');
      expect(await codeOf(n1.get(text('stock/1')))).toBe('FORBIDDEN');
    });
    const stolen = await nodes.ca.identity('admin', 'thief', { notBeforeMs: Date.UTC(2024, 0) });
    await expect(askAs(stolen, endpoint, (n1) => n1.status())).rejects.toThrow('was revoked');
  },
);
