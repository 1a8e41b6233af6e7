// Installs the package with the commands of the guides, and with each package manager.

import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { beforeAll, describe, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { ROOT } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';
import {
  commandOf,
  expectDockerfileBuilds,
  expectTestedVersions,
  GUIDE,
  makeRepository,
  run,
} from './installation.js';

const YARN_4 = '@yarnpkg/cli-dist@4.19.0';

const PROGRAM = `
import { connect } from 'quorate';
const kv = await connect(process.argv[2]);
await kv.put('greeting', 'hello');
console.log(await kv.get('greeting'));
await kv.close();
`;

/** An application with versions of the adapted libraries that are far from the tested ones. */
const OTHER_VERSIONS = { keyv: '4.5.4', unstorage: '2.0.0-beta.0', 'express-session': '1.15.6' };

const ADAPTERS = `
import session from 'express-session';
import Keyv from 'keyv';
import { createStorage } from 'unstorage';
import { quorateStore } from 'quorate/express-session';
import { KeyvQuorate } from 'quorate/keyv';
import { startTestStore } from 'quorate/testing';
import { quorateDriver } from 'quorate/unstorage';
const store = await startTestStore();
const cache = new Keyv({ store: new KeyvQuorate(store.kv) });
await cache.set('k', 1);
for await (const entry of cache.iterator()) console.log(entry.join());
const storage = createStorage({ driver: quorateDriver(store.kv) });
await storage.setItem('k', 2);
console.log(await storage.getItem('k'), quorateStore(session, store.kv) instanceof session.Store);
await store.close();
`;

/** The guide's command that installs the tarball with this package manager. */
const installCommandOf = (manager: string) => commandOf(GUIDE, new RegExp(`^${manager} .*\\.tgz$`));

function succeeds(folder: string, command: string, ...args: string[]): boolean {
  return spawnSync(command, args, { cwd: folder, stdio: 'ignore' }).status === 0;
}

/** The package has no source maps, and bundlers and test runners warn of each missing one. */
function filesThatNameSourceMaps(folder: string): string[] {
  return readdirSync(folder, { recursive: true, encoding: 'utf8' })
    .filter((file) => /\.(?:c?[jt]s|css)$/.test(file))
    .filter((file) => readFileSync(join(folder, file), 'utf8').includes('# sourceMappingURL='));
}

describe('when the package is installed', () => {
  let folder: string;
  let packed: string;

  beforeAll(() => {
    folder = tempFolder();
    packed = run(ROOT, 'npm', 'pack', '--silent', '--pack-destination', folder).trim();
  });

  test.each(['from a tarball', 'from a git URL'])(
    '%s, a node starts and the SDK can use it',
    async (way) => {
      const app = join(folder, way.replaceAll(' ', '-'));
      const clone = `${app}-clone`;
      mkdirSync(app);
      makeRepository(clone);
      const isGit = way === 'from a git URL';
      if (!isGit) run(clone, 'sh', '-c', commandOf(GUIDE, /^npm pack/));
      const install = isGit
        ? commandOf(GUIDE, /^npm install .*git\+file/)
        : installCommandOf('npm').replace('./', `${clone}/`);
      const quickly = '--prefer-offline --no-audit --no-fund';
      run(app, 'sh', '-c', `${install.replace('/path/to/the/clone', clone)} ${quickly}`);
      expect(filesThatNameSourceMaps(join(app, 'node_modules/quorate/dist'))).toEqual([]);
      expectTestedVersions(join(app, 'node_modules/quorate'));

      const endpoint = `127.0.0.1:${(await freePorts(1))[0]}`;
      const serve = ['kvctl', 'serve', '--node', 'n1', '--members', `n1=${endpoint}/z1`];
      // npx starts the node as its own child, so the test must end the whole process group.
      const node = spawn('npx', [...serve, '--data', join(app, 'data')], {
        cwd: app,
        detached: true,
        stdio: ['ignore', 'inherit', 'inherit'],
      });
      const ended = once(node, 'exit');
      try {
        const put = ['kvctl', 'put', 'a', 'b', '--endpoints', endpoint];
        await eventually('the node takes a put', () => succeeds(app, 'npx', ...put), 60_000);
        writeFileSync(join(app, 'app.mjs'), PROGRAM);
        expect(run(app, process.execPath, 'app.mjs', endpoint)).toBe('hello\n');
      } finally {
        process.kill(-(node.pid as number), 'SIGTERM');
        await ended;
      }
    },
  );

  test('globally, as the installation guide says, it has kvctl, LevelDB and the systemd unit', () => {
    const page = readFileSync(join(ROOT, 'cluster/docs/installing.md'), 'utf8');
    const [install] = /^npm install --global .*/m.exec(page) ?? [];
    const [unit] = /"\$\(npm root --global\).*?"/.exec(page) ?? [];
    const prefix = join(folder, 'global');
    const script = `${install} --prefer-offline --no-audit --no-fund; test -f ${unit}`;
    run(folder, 'env', `npm_config_prefix=${prefix}`, 'sh', '-ec', script);
    expectTestedVersions(join(prefix, 'lib/node_modules/quorate'));
    run(prefix, 'bin/kvctl', 'cert', 'init', 'test', '--members', 'n1=127.0.0.1:7101');
    expect(existsSync(join(prefix, 'test/n1.pem'))).toBe(true);
    run(join(prefix, 'lib'), process.execPath, '--eval', "require('quorate/node')");
  });

  test('by the build command of the Dockerfile, it has the locked versions and runs', () => {
    const [build, prefix] = [join(folder, 'image-source'), join(folder, 'image')];
    makeRepository(build);
    expectDockerfileBuilds(build, prefix);
  });

  // Yarn 1 and --legacy-peer-deps install no peer dependencies. The test runs `kvctl cert`, because
  // that command loads libraries that no other one does.
  // Yarn 1 caches a tarball by its name, so with a shared cache it would install an earlier build.
  test.each([
    ['npm', `${installCommandOf('npm')} --strict-peer-deps --prefer-offline --no-audit --no-fund`],
    [
      'npm-legacy',
      `${installCommandOf('npm')} --legacy-peer-deps --prefer-offline --no-audit --no-fund`,
    ],
    [
      'yarn@1.22.22',
      `${installCommandOf('yarn')} --cache-folder ../yarn-cache --registry "$(npm config get registry)"`,
    ],
    ['pnpm@11.29.2', `${installCommandOf('pnpm')} --strict-peer-dependencies && pnpm install`],
    ['pnpm@12.31.0', `${installCommandOf('pnpm')} --strict-peer-dependencies --prefer-offline`],
  ])(
    'by %s, as the guide says, kvctl, the SDK and the adapters work beside keyv 4',
    (manager, line) => {
      const [app, tools] = [join(folder, manager), join(folder, 'tools')];
      mkdirSync(app);
      writeFileSync(join(app, 'package.json'), JSON.stringify({ dependencies: OTHER_VERSIONS }));
      cpSync(join(folder, packed), join(app, packed));
      if (!manager.startsWith('npm'))
        run(folder, 'npm', 'install', '--prefix', tools, '--no-audit', '--no-fund', manager);
      const path = [join(tools, 'node_modules/.bin'), process.env['PATH']].join(delimiter);
      run(app, 'env', `PATH=${path}`, 'sh', '-c', line);
      expectTestedVersions(join(app, 'node_modules/quorate'));
      run(app, 'node_modules/.bin/kvctl', 'cert', 'init', 'test', '--members', 'n1=127.0.0.1:7101');
      expect(existsSync(join(app, 'test/n1.pem'))).toBe(true);
      const start = "require('quorate/node'); console.log(typeof require('quorate').connect)";
      expect(run(app, process.execPath, '--eval', start)).toBe('function\n');
      writeFileSync(join(app, 'adapters.mjs'), ADAPTERS);
      expect(run(app, process.execPath, 'adapters.mjs')).toBe('k,1\n2 true\n');
    },
  );

  // Plug'n'Play has no node_modules, and replaces Node.js's module resolution and file system.
  test('by Yarn 4 with its defaults, nodes, the SDK and the commands that use files work', async () => {
    const [app, tools] = [join(folder, 'yarn-4'), join(folder, 'yarn-4-tools')];
    mkdirSync(app);
    writeFileSync(join(app, 'package.json'), JSON.stringify({ dependencies: OTHER_VERSIONS }));
    writeFileSync(join(app, 'app.mjs'), PROGRAM);
    writeFileSync(join(app, 'adapters.mjs'), ADAPTERS);
    cpSync(join(folder, packed), join(app, packed));
    run(folder, 'npm', 'install', '--prefix', tools, '--no-audit', '--no-fund', YARN_4);
    const registry = run(app, 'npm', 'config', 'get', 'registry').trim();
    const [port] = await freePorts(1);
    const variables = Object.entries({
      PATH: [join(tools, 'node_modules/.bin'), process.env['PATH']].join(delimiter),
      YARN_NPM_REGISTRY_SERVER: registry,
      YARN_UNSAFE_HTTP_WHITELIST: new URL(registry).hostname,
      YARN_GLOBAL_FOLDER: join(tools, 'global'),
      YARN_ENABLE_TELEMETRY: '0',
      KVCTL_ENDPOINTS: `127.0.0.1:${port}`,
    }).map((entry) => entry.join('='));
    const shell = (script: string) =>
      run(app, 'env', ...variables, 'bash', '-eo', 'pipefail', '-c', script);
    shell(installCommandOf('yarn'));
    expect(existsSync(join(app, '.pnp.cjs'))).toBe(true);
    expect(shell('yarn node adapters.mjs')).toBe('k,1\n2 true\n');
    shell('yarn kvctl cert init test --members n1=127.0.0.1:7101');
    expect(existsSync(join(app, 'test/n1.pem'))).toBe(true);

    try {
      const summary = shell(`yarn kvctl dev cluster up --nodes 1 --base-port ${port}`);
      expect(summary).toContain('yarn kvctl put greeting hello');
      expect(shell('yarn node app.mjs "$KVCTL_ENDPOINTS"')).toBe('hello\n');
      shell('yarn kvctl dev cluster restart');
      shell('yarn kvctl export keys.jsonl; yarn kvctl del greeting; yarn kvctl import keys.jsonl');
      shell('yarn kvctl backup backups --fast');
      shell('cat backups/*.gz | yarn kvctl restore - --to copy/');
      expect(shell('yarn kvctl get copy/greeting')).toContain('hello');
    } finally {
      shell('yarn kvctl dev cluster wipe --yes');
    }
  });
});
