import { readFileSync, realpathSync } from 'node:fs';
import { join } from 'node:path';
import { ROOT } from '../../support/paths.js';
import { tempFolder } from '../../support/temp-folder.js';
import type { Host } from './host.js';
import type { Network } from './network.js';
import type { Program } from './program.js';

/** Where the Dockerfile installs the package. */
export const PREFIX = '/opt/quorate';
export const SYSTEM_PATH = '/usr/bin:/bin';

/** A file of cluster/deploy. */
export function shipped(name: string): string {
  return readFileSync(join(ROOT, 'cluster/deploy', name), 'utf8');
}

export interface Confinement {
  readonly uid: number;
  /** The default is the user id. */
  readonly gid?: number | undefined;
  readonly groups?: readonly number[];
  readonly env: Readonly<Record<string, string>>;
  readonly isRootReadOnly: boolean;
  readonly openFiles?: number;
  readonly mounts: readonly { folder: string; at: string; isReadOnly?: boolean | undefined }[];
}

/**
 * A root folder with only the system's programs, Node.js and the package, as a runtime makes it.
 */
export class Container {
  private constructor(
    readonly host: Host,
    readonly root: string,
    private readonly confinement: Confinement,
  ) {}

  static async create(network: Network, host: Host, confinement: Confinement): Promise<Container> {
    const root = tempFolder(network.folder);
    const installed = `.${PREFIX}/lib/node_modules/quorate`;
    const mounts = confinement.mounts.map(
      ({ folder, at, isReadOnly }) => `folder ${folder} .${at} ${isReadOnly ? 'ro' : 'rw'}`,
    );
    await host.sh(`
      folder() { mkdir -p $2; mount --no-canonicalize --bind -o $3 $1 $PWD/$2; }
      file() { touch $2; mount --bind -o $3 $1 $PWD/$2; }
      mount -t tmpfs -o mode=755 root ${root}
      cd ${root}
      mkdir -p dev etc proc ${installed}/dist .${PREFIX}/bin
      mount -t proc proc proc
      for each in bin lib lib64 usr; do [ ! -e /$each ] || folder /$each $each ro; done
      for each in hosts resolv.conf nsswitch.conf; do file /etc/$each etc/$each ro; done
      file /dev/null dev/null rw
      file ${process.execPath} .${PREFIX}/bin/node ro
      cp ${ROOT}/package.json ${installed}
      for each in src cli proto bundle; do cp -r ${ROOT}/dist/$each ${installed}/dist; done
      folder ${realpathSync(join(ROOT, 'node_modules'))} ${installed}/node_modules ro
      chmod +x ${installed}/dist/cli/kvctl.js
      ln -s ../lib/node_modules/quorate/dist/cli/kvctl.js .${PREFIX}/bin/kvctl
      ${mounts.join('\n')}
      ${confinement.isRootReadOnly ? `mount -o remount,ro ${root}` : ''}`);
    return new Container(host, root, confinement);
  }

  /** Without capabilities, and without a way to gain any. */
  start(command: readonly string[]): Program {
    const { uid, gid = uid, groups = [], env, openFiles = 1_024 } = this.confinement;
    // A process may lack the right to raise its limit.
    const limit = `ulimit -n ${openFiles} 2>/dev/null; exec "$@"`;
    const user = [`--reuid=${uid}`, `--regid=${gid}`, `--groups=${[gid, ...groups].join()}`];
    const rights = ['--no-new-privs', '--bounding-set=-all', '--pdeathsig=KILL'];
    const variables = Object.entries(env).map(([name, value]) => `${name}=${value}`);
    const confined = [
      'chroot',
      this.root,
      'setpriv',
      ...user,
      ...rights,
      'env',
      '-i',
      ...variables,
    ];
    return this.host.start(['sh', '-c', limit, 'sh', ...confined, ...command]);
  }
}

/** What the last stage of the Dockerfile says. */
export function readImage() {
  const fixture = shipped('Dockerfile')
    .split(/^FROM .*/m)
    .at(-1) as string;
  const all = (name: string): string[] =>
    [...fixture.matchAll(new RegExp(`^${name} (.*)`, 'gm'))].map(([, rest]) => rest as string);
  const command = (name: string): string[] =>
    JSON.parse(all(name)[0]?.replace(/^.*?\[/, '[') ?? '');
  const variables = all('ENV').map((line) => line.replace('$PATH', SYSTEM_PATH).split('='));
  return {
    env: Object.fromEntries(variables) as Record<string, string>,
    uid: Number(all('USER')[0]),
    volume: all('VOLUME')[0] as string,
    entrypoint: command('ENTRYPOINT'),
    arguments: command('CMD'),
    healthCheck: command('HEALTHCHECK'),
  };
}
