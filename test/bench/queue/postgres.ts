import { execFile, execFileSync, spawnSync } from 'node:child_process';
import { chmodSync, chownSync, mkdtempSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { eventually } from '../../support/eventually.js';
import { freePorts } from '../../support/ports.js';
import type { Processes } from '../speed/processes.js';

const HOST = '127.0.0.1';
const USER = 'bench';
const SETTINGS = {
  listen_addresses: HOST,
  unix_socket_directories: '',
  max_connections: 600,
  shared_buffers: '512MB',
  fsync: 'on',
  synchronous_commit: 'on',
  synchronous_standby_names: 'ANY 1 (*)',
};

/** Undefined if PostgreSQL is not on the PATH. */
export function postgresVersion(): string | undefined {
  const { status, stdout } = spawnSync('postgres', ['--version'], { encoding: 'utf8' });
  return status === 0 ? /\d\S*/.exec(stdout)?.[0] : undefined;
}

/** A primary and two standbys. A commit waits for the sync of the primary and of one standby. */
export async function startPostgres(
  processes: Processes,
): Promise<{ connectionString: string; pids: number[] }> {
  const cwd = mkdtempSync(join(processes.folder, 'postgres-'));
  // PostgreSQL does not run as root.
  const owner = process.getuid?.() === 0 ? { uid: idOfNobody('-u'), gid: idOfNobody('-g') } : null;
  if (owner !== null) {
    chmodSync(processes.folder, 0o711);
    chownSync(cwd, owner.uid, owner.gid);
  }
  const options = { cwd, ...owner };
  const run = (program: string, ...args: string[]) => promisify(execFile)(program, args, options);
  const launch = (port: number): number => {
    const settings = Object.entries({ ...SETTINGS, port }).map((each) => `--${each.join('=')}`);
    return processes.launch('PostgreSQL', 'postgres', ['-D', `${port}`, ...settings], {
      ...options,
      stdio: ['ignore', 'ignore', 'pipe'],
      // Unlike SIGKILL, this ends the server's own processes, and frees its shared memory.
      killSignal: 'SIGQUIT',
    }).pid;
  };

  const [primary, ...standbys] = (await freePorts(3)) as [number, ...number[]];
  const connectionString = `postgres://${USER}@${HOST}:${primary}/postgres`;
  const answers = (query: string, expected: string) => () =>
    run('psql', '-XAtc', query, connectionString).then(
      ({ stdout }) => stdout.trim() === expected,
      () => false,
    );
  await run('initdb', '-D', `${primary}`, '-U', USER, '--auth=trust', '--no-locale', '-E', 'UTF8');
  const pids = [launch(primary)];
  await eventually('PostgreSQL answers', answers('select 1', '1'));
  for (const port of standbys) {
    await run('pg_basebackup', '-d', connectionString, '-D', `${port}`, '-R', '--checkpoint=fast');
    pids.push(launch(port));
  }
  await eventually(
    'PostgreSQL has two standbys',
    answers("select count(*) from pg_stat_replication where sync_state = 'quorum'", '2'),
  );
  return { connectionString, pids };
}

function idOfNobody(flag: '-u' | '-g'): number {
  return Number(execFileSync('id', [flag, 'nobody'], { encoding: 'utf8' }));
}
