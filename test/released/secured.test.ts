// record-secured.ts recorded the folder of a node with TLS. Its zone was changed to `moved`, the
// role `orders` may read only its own keys, and the certificate of `thief` was revoked.

import { execFileSync } from 'node:child_process';
import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { InProcessCluster } from '../support/in-process-cluster.js';
import { codeOf } from '../support/set-access.js';
import { text } from '../support/fake-node.js';
import { askAs } from '../support/unary-calls.js';
import { pathOfReleased, RELEASES } from './releases.js';

const archiveOf = (release: string): string => pathOfReleased(release, 'secured.tar.gz');

test.each(RELEASES.filter((release) => existsSync(archiveOf(release))))(
  'the folder of a secured node of %s keeps its member list, roles and revocations',
  async (release) => {
    await using cluster = await InProcessCluster.start(1, { tls: true });
    await cluster.node().stop();
    rmSync(join(cluster.folder, 'n1'), { recursive: true });
    execFileSync('tar', ['-C', cluster.folder, '-xzf', archiveOf(release)]);
    // The folder remembers that it is secured, so the node must refuse to start without TLS.
    await expect(cluster.node().start({ identity: '' })).rejects.toThrow('identity');
    await cluster.node().start();
    await cluster.ready();

    const { endpoint } = cluster.node();
    await askAs(await cluster.ca.identity('orders', 'shop'), endpoint, async (n1) => {
      expect((await n1.describe()).members).toMatchObject([{ id: 'n1', zone: 'moved' }]);
      expect((await n1.status()).upgrade?.final).toContain('member-list');
      expect(Buffer.from((await n1.get(text('orders/1'))).value).toString()).toBe('kept');
      expect(await codeOf(n1.get(text('stock/1')))).toBe('FORBIDDEN');
    });
    // The certificate must be older than the recorded revocation.
    const stolen = await cluster.ca.identity('admin', 'thief', { notBeforeMs: Date.UTC(2024, 0) });
    await expect(askAs(stolen, endpoint, (n1) => n1.status())).rejects.toThrow('was revoked');
  },
);
