// Follows the systemd steps of cluster/docs/installing.md and operating.md on three servers.
import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { shipped } from './container.js';
import { Network } from './network.js';
import { Program } from './program.js';
import { SystemdServer } from './systemd.js';

/** The text of both guides, without indentation and shell prompts. */
const PAGES = ['installing', 'operating']
  .map((name) => readFileSync(`cluster/docs/${name}.md`, 'utf8'))
  .join('')
  .replaceAll(/^ +|(?<=^ *)\$ /gm, '');
const UNIT = 'cluster/deploy/quorate.service';
const READY = 'http://127.0.0.1:9101/health/ready';

/**
 * Makes a forbidden system call kill the node, so that none goes unnoticed. Also logs to a file,
 * because the servers have no journal.
 */
const OVERRIDES = '[Service]\nSystemCallErrorNumber=\nStandardOutput=append:/node.log\n';

/** Returns the first match in the two guides. */
function fromPages(pattern: RegExp): string {
  const [found] = pattern.exec(PAGES) ?? [];
  if (found === undefined) throw new Error(`The guides have no ${pattern}`);
  return found;
}

async function unitProperty(server: SystemdServer, property: string): Promise<string> {
  return (await server.sh(`systemctl show quorate --value --property ${property}`)).trim();
}

async function installNode(server: SystemdServer, identity: string): Promise<void> {
  const dropIns = '/etc/systemd/system/quorate.service.d';
  await server.sh(`mkdir ${dropIns}; cat >${dropIns}/test.conf`, OVERRIDES);
  await server.sh('cat >n1.pem', identity);
  // The guide asks npm for the path of the unit file, but the servers have no npm. So copy the
  // file, and replace that path, which install.test.ts checks.
  await server.sh('cat >quorate.service', shipped('quorate.service'));
  await server.sh(fromPages(/^useradd [^`]*/m).replace(/"\$\(npm .*?"/, 'quorate.service'));
}

test('systemd-analyze accepts the unit, and rates its exposure below 3', async () => {
  await new Program(['systemd-analyze', 'verify', UNIT]).result();
  const report = await new Program([
    'systemd-analyze',
    'security',
    '--offline=true',
    UNIT,
  ]).result();
  expect(Number(/Overall exposure level.*: ([\d.]+)/.exec(report)?.[1])).toBeLessThan(3);
});

test('systemd runs a cluster in the sandbox, restarts a node, and gives up on wrong settings', async () => {
  await using network = await Network.create();
  await using n1 = await SystemdServer.boot(network, 'n1');
  await using n2 = await SystemdServer.boot(network, 'n2');
  await using n3 = await SystemdServer.boot(network, 'n3');
  const servers = [n1, n2, n3];
  const asAdmin = (line: string) => n1.sh(`kvctl ${line} --identity prod/admin.pem --timeout 60s`);

  // Host names instead of addresses, so that name resolution runs in the sandbox too.
  await n1.sh(fromPages(/^kvctl cert init .*/m).replaceAll('10.0.0.', 'n'));
  for (const server of servers)
    await installNode(server, await n1.sh(`cat prod/${server.host.name}.pem`));
  await n1.sh(fromPages(/^kvctl cluster init .*/m));
  for (const { host } of servers) await host.untilHttpOk(READY);
  expect(await n1.sh(fromPages(/^kvctl cluster status .*/m))).toContain('has key groups');
  // Seccomp mode 2 means that the filter of system calls is active.
  expect(await n1.sh(`cat /proc/${await unitProperty(n1, 'MainPID')}/status`)).toMatch(
    /^Seccomp:\s+2/m,
  );
  await asAdmin('put greeting hello --consistency ALL');

  // After a crash, LevelDB turns its log into a table, which the commands below read.
  await n2.sh('systemctl kill --signal KILL quorate');
  await n2.until('systemctl show quorate | grep NRestarts=1');
  await n2.host.untilHttpOk(READY);
  await asAdmin('verify --deep');
  await asAdmin('backup /backups');
  expect(await Promise.all(servers.map((each) => unitProperty(each, 'NRestarts')))).toEqual([
    '0',
    '1',
    '0',
  ]);

  await n1.sh(fromPages(/^kvctl cluster prepare-stop .*/m));
  await n1.host.untilHttpOk(READY);
  expect(await asAdmin('get greeting --consistency ALL')).toContain('hello');
  for (const server of servers)
    expect(await server.sh('cat /node.log')).not.toContain('"level":"error"');

  await n3.sh('systemctl stop quorate');
  expect(await unitProperty(n3, 'ExecMainStatus')).toBe('0');
  // A misspelled setting gives exit code 2, after which systemd must not restart the node.
  await n3.sh('sed -i s/^data/date/ /etc/quorate/node.toml; systemctl start quorate');
  await n3.until('systemctl is-failed quorate');
  expect([await unitProperty(n3, 'ExecMainStatus'), await unitProperty(n3, 'NRestarts')]).toEqual([
    '2',
    '0',
  ]);
});
