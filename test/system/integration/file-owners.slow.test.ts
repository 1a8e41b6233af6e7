import { spawnSync } from 'node:child_process';
import { chmodSync, chownSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeAll, describe, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl, kvctlOk, startKvctl } from '../../support/kvctl.js';
import { tempFolder } from '../../support/temp-folder.js';

const [SERVICE, SHARED_GROUP, OTHER_GROUP] = [61_001, 61_002, 61_003];
/** Root without the right to give files away stands for an ordinary user, and can read the build. */
const OPERATOR = `setpriv --bounding-set=-chown --inh-caps=-chown --groups=${SHARED_GROUP}`;
const script = `exec ${OPERATOR} "$@"`;
const canDropRight = spawnSync('sh', ['-c', `${OPERATOR} true`]).status === 0;

describe.runIf(canDropRight)('a user who cannot give files away', () => {
  let cwd: string;
  const give = (name: string, uid: number, gid: number): void => {
    chownSync(join(cwd, name), uid, gid);
    chmodSync(join(cwd, name), 0o660);
  };
  const readFolder = (): string[] =>
    readdirSync(join(cwd, 'prod')).map(
      (name) => name + readFileSync(join(cwd, 'prod', name), 'utf8'),
    );
  const addToken = async (): Promise<string> =>
    (JSON.parse(await kvctlOk('token add prod/admin.pem -o json', { cwd })) as { id: string }).id;

  async function expectRefusal(command: string): Promise<void> {
    const before = readFolder();
    expect(await kvctl(command, { cwd, script })).toMatchObject({
      code: 1,
      stdout: '',
      stderr: expect.stringMatching(/owner and group.*Nothing was changed/s),
    });
    expect(readFolder()).toEqual(before);
  }

  beforeAll(async () => {
    cwd = tempFolder();
    await kvctlOk('cert init prod --members n1=127.0.0.1:7101', { cwd });
  });

  test('removes a token from their own file, which keeps its group and mode', async () => {
    const id = await addToken();
    give('prod/admin.tokens', 0, SHARED_GROUP);
    await kvctlOk(`token remove prod/admin.pem ${id}`, { cwd, script });
    const expected = { uid: 0, gid: SHARED_GROUP, mode: 0o100_660 };
    expect(statSync(join(cwd, 'prod/admin.tokens'))).toMatchObject(expected);
    expect(readFolder().join()).not.toContain(`sha256:${id}`);
  });

  test.each([
    ['owner', SERVICE, SHARED_GROUP],
    ['group', 0, OTHER_GROUP],
  ])('changes no tokens if their file would lose its %s, but root does', async (_, uid, gid) => {
    const id = await addToken();
    give('prod/admin.tokens', uid, gid);
    await expectRefusal(`token remove prod/admin.pem ${id}`);
    await expectRefusal('token add prod/admin.pem');
    await kvctlOk(`token remove prod/admin.pem ${id}`, { cwd });
    expect(statSync(join(cwd, 'prod/admin.tokens'))).toMatchObject({ uid, gid });
  });

  test.each([
    ['cert renew admin n1 --in prod', 'n1'],
    ['cert renew --new-ca --offline --in prod', 'n1'],
    ['cert add shop --role writer --in prod', 'ca'],
  ])('changes no file with `%s` if %s.pem would lose its owner', async (command, name) => {
    give(`prod/${name}.pem`, SERVICE, SHARED_GROUP);
    await expectRefusal(command);
    give(`prod/${name}.pem`, 0, 0);
  });

  test("leaves another user's export alone, but takes over the position of their watch", async () => {
    await using cluster = await InProcessCluster.start(1, { flags: { replication: 1 } });
    writeFileSync(join(cwd, 'prod/keys.jsonl'), 'old');
    give('prod/keys.jsonl', SERVICE, SHARED_GROUP);
    await expectRefusal(`export prod/keys.jsonl --endpoints ${cluster.endpoints.join()}`);
    const position = join(cwd, 'position');
    writeFileSync(position, '');
    give('position', SERVICE, SHARED_GROUP);
    const watch = startKvctl('watch --prefix a --resume position', {
      cwd,
      script,
      endpoints: cluster.endpoints,
    });
    try {
      await eventually('the position is saved', () => statSync(position).size > 0);
    } finally {
      watch.child.kill();
      await watch.ended;
    }
    expect(statSync(position)).toMatchObject({ gid: SHARED_GROUP, mode: 0o100_660 });
  });
});
