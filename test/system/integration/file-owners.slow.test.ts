// kvctl changes a file by writing a new one and renaming it. A user without the right to `chown`
// cannot give the new file the old owner, which could lock a service out of its own file.
//
// The operator is uid 0 without that right, so uid 0 stands for "their own" file. In a file's mode,
// 0o100_000 marks a regular file.

import { execFileSync, spawnSync } from 'node:child_process';
import {
  chmodSync,
  chownSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { beforeAll, describe, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl, kvctlOk, startKvctl } from '../../support/kvctl.js';
import { tempFolder } from '../../support/temp-folder.js';

/** Arbitrary ids of another user, a group that the operator is in, and one that they are not in. */
const [SERVICE, SHARED_GROUP, OTHER_GROUP] = [61_001, 61_002, 61_003];
/**
 * Runs a command as root without the right to `chown`. That stands in for an ordinary user, who
 * might be unable to read the build.
 */
const OPERATOR = `setpriv --bounding-set=-chown --inh-caps=-chown --groups=${SHARED_GROUP}`;
/** A shell script that runs kvctl as the operator. Without it, kvctl runs as root. */
const asOperator = `exec ${OPERATOR} "$@"`;
const canDropChown = spawnSync('sh', ['-c', `${OPERATOR} true`]).status === 0;

describe.runIf(canDropChown)('a user who cannot change the owner of a file', () => {
  let cwd: string;
  const setOwnerAndMode = (name: string, uid: number, gid: number, mode = 0o660): void => {
    chownSync(join(cwd, name), uid, gid);
    chmodSync(join(cwd, name), mode);
  };
  const readFolder = (): string[] =>
    readdirSync(join(cwd, 'prod')).map(
      (name) => name + readFileSync(join(cwd, 'prod', name), 'utf8'),
    );
  const addToken = async (): Promise<string> =>
    (JSON.parse(await kvctlOk('token add prod/admin.pem -o json', { cwd })) as { id: string }).id;

  async function expectRefusal(command: string): Promise<void> {
    const before = readFolder();
    expect(await kvctl(command, { cwd, script: asOperator })).toMatchObject({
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
    setOwnerAndMode('prod/admin.tokens', 0, SHARED_GROUP);
    await kvctlOk(`token remove prod/admin.pem ${id}`, { cwd, script: asOperator });
    const expected = { uid: 0, gid: SHARED_GROUP, mode: 0o100_660 };
    expect(statSync(join(cwd, 'prod/admin.tokens'))).toMatchObject(expected);
    expect(readFolder().join()).not.toContain(`sha256:${id}`);
  });

  test.each([
    ['owner', SERVICE, SHARED_GROUP],
    ['group', 0, OTHER_GROUP],
  ])('changes no tokens if their file would lose its %s, but root does', async (_, uid, gid) => {
    const id = await addToken();
    setOwnerAndMode('prod/admin.tokens', uid, gid);
    await expectRefusal(`token remove prod/admin.pem ${id}`);
    await expectRefusal('token add prod/admin.pem');
    await kvctlOk(`token remove prod/admin.pem ${id}`, { cwd });
    expect(statSync(join(cwd, 'prod/admin.tokens'))).toMatchObject({ uid, gid });
  });

  test.each([
    ['cert renew admin n1 --offline --in prod', 'n1'],
    ['cert renew --new-ca --offline --in prod', 'n1'],
    ['cert add shop --role writer --in prod', 'ca'],
  ])('changes no file with `%s` if %s.pem would lose its owner', async (command, name) => {
    setOwnerAndMode(`prod/${name}.pem`, SERVICE, SHARED_GROUP);
    await expectRefusal(command);
    setOwnerAndMode(`prod/${name}.pem`, 0, 0);
  });

  test.each([
    ['their own private file with a foreign group', 0, OTHER_GROUP, 0o600],
    ["another user's file that everybody can read", SERVICE, OTHER_GROUP, 0o644],
  ])('changes certificates and tokens in %s', async (_, uid, gid, mode) => {
    await addToken();
    for (const name of ['prod/ca.pem', 'prod/admin.tokens']) setOwnerAndMode(name, uid, gid, mode);
    await kvctlOk('cert renew admin --offline --in prod', { cwd, script: asOperator });
    await kvctlOk('token add prod/admin.pem', { cwd, script: asOperator });
    expect(statSync(join(cwd, 'prod/admin.tokens')).mode & 0o777).toBe(mode);
    setOwnerAndMode('prod/ca.pem', 0, 0);
  });

  test("replaces a colleague's file if the colleague can read it through its group", async () => {
    const [uid = 0, gid = 0] = ['-u', '-g'].map((flag) =>
      Number(execFileSync('id', [flag, 'nobody'], { encoding: 'utf8' })),
    );
    await addToken();
    setOwnerAndMode('prod/admin.tokens', uid, gid);
    await kvctlOk('token add prod/admin.pem', { cwd, script: `exec ${OPERATOR},${gid} "$@"` });
    expect(statSync(join(cwd, 'prod/admin.tokens'))).toMatchObject({ gid, mode: 0o100_660 });
  });

  test('creates a private token file, whereas root copies the owner and mode of the identity file', async () => {
    const path = join(cwd, 'prod/admin.tokens');
    setOwnerAndMode('prod/admin.pem', SERVICE, OTHER_GROUP, 0o640);
    rmSync(path, { force: true });
    await addToken();
    expect(statSync(path)).toMatchObject({ uid: SERVICE, gid: OTHER_GROUP, mode: 0o100_640 });
    rmSync(path);
    await kvctlOk('token add prod/admin.pem', { cwd, script: asOperator });
    expect(statSync(path)).toMatchObject({ uid: 0, gid: 0, mode: 0o100_600 });
  });

  test('exports to any file, never widens access to it, and gets a warning if access narrows', async () => {
    await using cluster = await InProcessCluster.start(1, { flags: { replication: 1 } });
    const { endpoints } = cluster;
    for (const [uid, gid, mode, newGid, newMode, warns] of [
      [0, OTHER_GROUP, 0o600, 0, 0o600, false],
      [SERVICE, SHARED_GROUP, 0o664, SHARED_GROUP, 0o664, false],
      [SERVICE, OTHER_GROUP, 0o660, 0, 0o600, true],
      [0, OTHER_GROUP, 0o604, 0, 0o600, true],
    ] as const) {
      writeFileSync(join(cwd, 'keys.jsonl'), 'old');
      setOwnerAndMode('keys.jsonl', uid, gid, mode);
      const { code, stderr } = await kvctl('export keys.jsonl', {
        cwd,
        script: asOperator,
        endpoints,
      });
      expect([code, stderr.includes('cannot keep the owner')]).toEqual([0, warns]);
      const expected = { size: 0, gid: newGid, mode: 0o100_000 | newMode };
      expect(statSync(join(cwd, 'keys.jsonl'))).toMatchObject(expected);
    }
  });

  test("can resume a watch from another user's position file, which keeps its group and mode", async () => {
    await using cluster = await InProcessCluster.start(1, { flags: { replication: 1 } });
    const position = join(cwd, 'position');
    writeFileSync(position, '');
    setOwnerAndMode('position', SERVICE, SHARED_GROUP);
    const watch = startKvctl('watch --prefix a --resume position', {
      cwd,
      script: asOperator,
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
