// A gateway with `--tokens` has an identity (NAME.pem) and a file of token hashes (NAME.tokens) for
// each client. It is `degraded` while some of those files are unreadable, and not ready if all are.

import { mkdirSync, renameSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { Gateway } from '../../support/gateway.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctlOk } from '../../support/kvctl.js';

test('a gateway refuses the tokens of a file that it cannot read, and says so until it can', async () => {
  await using cluster = await InProcessCluster.start(1, { tls: true, flags: { replication: 1 } });
  const folder = join(cluster.folder, 'clients');
  mkdirSync(folder);
  const addClient = async (name: string) => {
    const [identity, file] = [join(folder, `${name}.pem`), join(folder, `${name}.tokens`)];
    writeFileSync(identity, await cluster.ca.identity('writer', name), { mode: 0o600 });
    const token = (await kvctlOk(['token', 'add', identity])).trim();
    const link = (target: string): void => {
      symlinkSync(target, `${file}.new`);
      renameSync(`${file}.new`, file);
    };
    renameSync(file, `${file}.real`);
    link(`${file}.real`);
    return {
      headers: { authorization: `Bearer ${token}` },
      // A link to itself fails like a file without permissions, even for root.
      setReadable: (isReadable: boolean) => link(isReadable ? `${file}.real` : file),
    };
  };
  const [shop, mail] = [await addClient('shop'), await addClient('mail')];
  await using gateway = await Gateway.startWithMetrics(cluster.endpoints, ['--tokens', folder]);
  const put = async ({ headers }: typeof shop) =>
    (await gateway.call('PUT /v1/keys/a', { headers })).status;
  using watch = await gateway.watch('prefix=w', undefined, shop.headers);

  shop.setReadable(false);
  await expect.poll(() => watch.events.at(-1)).toMatchObject({ type: 'problem', status: 503 });
  expect([await put(shop), await put(mail)]).toEqual([503, 200]);
  const reason = 'the gateway cannot read 1 file of tokens; see its log';
  expect(await gateway.call('GET /health/ready')).toMatchObject({
    status: 200,
    json: { status: 'degraded', reason },
  });
  expect(await (await gateway.probe('/health/ready')).text()).toBe(`degraded: ${reason}\n`);
  expect(await gateway.metric('unreadable_token_files')).toBe(1);
  expect((await gateway.logged('gateway.file-invalid'))['msg']).toContain(
    'shop.tokens cannot be read',
  );

  mail.setReadable(false);
  await expect.poll(() => put(mail)).toBe(503);
  expect(await gateway.call('GET /health/ready')).toMatchObject({
    status: 503,
    json: { detail: expect.stringContaining('cannot read 2 files of tokens') },
  });

  for (const client of [shop, mail]) client.setReadable(true);
  await expect.poll(async () => [await put(shop), await put(mail)]).toEqual([200, 200]);
  expect((await gateway.call('GET /health/ready')).json).toEqual({ status: 'ok' });
  // The gateway has never logged an empty list of identities.
  expect(gateway.process.output.stderr).not.toContain('are: none');

  // Now make the whole folder unreadable.
  renameSync(folder, `${folder}.real`);
  symlinkSync(folder, folder);
  await expect.poll(() => put(mail)).toBe(503);
  expect(await gateway.metric('unreadable_token_files')).toBe(2);
});
