// Builds a release and publishes its package with the commands of the release workflow, to a
// registry on 127.0.0.1. Then uses the installed package as the manual says. Needs Helm and
// actionlint.

import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { parse } from 'yaml';
import { listNodeSpecs } from '../../../cluster/state/layout.js';
import { RELEASE } from '../../../src/release.js';
import { eventually } from '../../support/eventually.js';
import { ROOT } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';
import { layout } from '../integration/cluster-script.js';
import {
  commandOf,
  commitAll,
  expectDockerfileBuilds,
  GUIDE,
  makeRepository,
  readPage,
  run,
} from './installation.js';

const SCOPE = 'test-scope';
const TARBALL = `quorate-${RELEASE}.tgz`;
const SCOPED_TARBALL = `${SCOPE}-${TARBALL}`;
const CHART_TARBALL = `quorate-chart-${RELEASE}.tgz`;

const folder = tempFolder();
const clone = join(folder, 'clone');
const output = join(clone, '.quorate/release');

beforeAll(() => makeRepository(clone));

/** Runs the script of a step of the workflow. The step's `env` is not applied. */
function runStep(name: string, cwd: string, env: Record<string, string>): void {
  const { jobs } = parse(readPage('.github/workflows/release.yml')) as {
    jobs: Record<string, { steps: { name?: string; run: string }[] }>;
  };
  const step = Object.values(jobs)
    .flatMap(({ steps }) => steps)
    .find((each) => each.name === name);
  if (step === undefined) throw new Error(`The workflow has no step '${name}'`);
  const variables = Object.entries(env).map((entry) => entry.join('='));
  run(cwd, 'env', ...variables, 'bash', '-eo', 'pipefail', '-c', step.run);
}

interface Registry {
  readonly url: string;
  readonly token: string;
  stop(): Promise<void>;
}

/** Starts Verdaccio without an upstream registry, and creates a user who may publish. */
async function startRegistry(): Promise<Registry> {
  const home = join(folder, 'registry');
  run(
    folder,
    'npm',
    'install',
    '--prefix',
    home,
    '--no-audit',
    '--no-fund',
    '--ignore-scripts',
    'verdaccio@6.10.4',
  );
  const url = `http://127.0.0.1:${(await freePorts(1))[0]}/`;
  const config = {
    listen: url,
    storage: 'storage',
    auth: { htpasswd: { file: 'users' } },
    packages: { '**': { access: '$all', publish: '$authenticated' } },
    web: { enable: false },
    log: { type: 'stdout', level: 'error' },
  };
  writeFileSync(join(home, 'config.yaml'), JSON.stringify(config));
  const server = spawn('node_modules/.bin/verdaccio', ['--config', 'config.yaml'], {
    cwd: home,
    stdio: ['ignore', 'inherit', 'inherit'],
  });
  const ended = once(server, 'exit');
  const stop = async (): Promise<void> => {
    server.kill();
    await ended;
  };
  try {
    await eventually('the registry answers', () =>
      fetch(`${url}-/ping`).then(
        ({ ok }) => ok,
        () => false,
      ),
    );
    const created = await fetch(`${url}-/user/org.couchdb.user:publisher`, {
      method: 'PUT',
      headers: { 'content-type': 'application/json' },
      body: JSON.stringify({ name: 'publisher', password: 'only-for-this-test' }),
    });
    const { token } = (await created.json()) as { token: string };
    return { url, token, stop };
  } catch (error) {
    await stop();
    throw error;
  }
}

function expectRefusal(cause: string, ...args: string[]): void {
  const command = ['run', '--silent', 'release', '--', ...args];
  const { status, stderr } = spawnSync('npm', command, { cwd: clone, encoding: 'utf8' });
  expect({ status, stderr }).toEqual({ status: 1, stderr: expect.stringContaining(cause) });
  expect(existsSync(output)).toBe(false);
}

/** Changes a file until the end of the test. */
function change(file: string, from: string, to: string): void {
  const commit = run(clone, 'git', 'rev-parse', 'HEAD').trim();
  onTestFinished(() => void run(clone, 'git', 'reset', '--quiet', '--hard', commit));
  writeFileSync(join(clone, file), readPage(file).replace(from, to));
}

const listTarball = (name: string): string[] => run(output, 'tar', '-tf', name).split('\n').sort();

function build(): void {
  runStep('Build the package and the chart', clone, {
    SCOPE,
    GITHUB_REF_NAME: `v${RELEASE}`,
    GITHUB_SERVER_URL: 'https://git.example',
    GITHUB_REPOSITORY: 'Test-Owner/store',
  });
}

test('the workflows pass actionlint', () => {
  const { status, stdout } = spawnSync('actionlint', { cwd: ROOT, encoding: 'utf8' });
  expect({ status, stdout }).toEqual({ status: 0, stdout: '' });
});

describe('the release command builds nothing, and names the cause', () => {
  test.each([
    ['cluster/deploy/chart/Chart.yaml', 'version: '],
    ['cluster/deploy/chart/Chart.yaml', 'appVersion: '],
    ['cluster/docs/releases.md', '## '],
  ])("if %s has another version after '%s'", (file, before) => {
    change(file, before + RELEASE, `${before}9.9.9`);
    commitAll(clone);
    expectRefusal(`${file} names 9.9.9.`);
  });

  test('if a change is not committed', () => {
    change('README.md', '# Quorate', '# Changed');
    expectRefusal('uncommitted changes');
  });

  test.each([
    ['--tag', 'v9.9.9', `must be v${RELEASE}`],
    ['--scope', 'Upper', 'in lower case'],
    ['--scope', '', 'npm user or organization'],
    ['--repository', 'owner/name', 'https://HOST/OWNER/NAME'],
  ])("for %s '%s'", (flag, value, cause) => expectRefusal(cause, flag, value));
});

describe('a release that the workflow has built and published', () => {
  const app = join(folder, 'app');
  const installed = join(app, 'node_modules/quorate');
  const readInstalled = (file: string): string => readFileSync(join(installed, file), 'utf8');

  let registry: Registry;

  function publish(tarball: string): void {
    // These settings keep the machine's own registry and credentials out of reach.
    const settings = join(folder, 'publisher.npmrc');
    // The token stands in for trusted publishing, which only npm's own registry has.
    writeFileSync(settings, `//${new URL(registry.url).host}/:_authToken=${registry.token}\n`);
    runStep('Publish the package', output, {
      TARBALL: tarball,
      PACKAGE: `@${SCOPE}/quorate@${RELEASE}`,
      npm_config_registry: registry.url,
      NPM_CONFIG_REGISTRY: registry.url,
      npm_config_userconfig: settings,
      NPM_CONFIG_USERCONFIG: settings,
    });
  }

  afterAll(() => registry?.stop());

  beforeAll(async () => {
    // Git ignores this file, and a plain `npm pack` would ship it.
    writeFileSync(join(clone, 'cluster/deploy/private.tgz'), '');
    build();
    registry = await startRegistry();
    publish(`./${SCOPED_TARBALL}`);

    mkdirSync(app);
    writeFileSync(join(app, '.npmrc'), `@${SCOPE}:registry=${registry.url}`);
    const install = commandOf(GUIDE, /^npm install .*@SCOPE/).replace('SCOPE', SCOPE);
    run(app, 'sh', '-c', `${install} --no-audit --no-fund`);
  });

  test('has two packages and the chart, which match their checksums', () => {
    const tarballs = [TARBALL, CHART_TARBALL, SCOPED_TARBALL];
    expect(readdirSync(output).sort()).toEqual(['SHA256SUMS', ...tarballs]);
    expect(run(output, 'sha256sum', '--check', 'SHA256SUMS')).toBe(
      tarballs.map((name) => `${name}: OK\n`).join(''),
    );
  });

  test('has in both packages what npm pack makes of the committed files', () => {
    const packed = listTarball(join(clone, run(clone, 'npm', 'pack', '--silent').trim()));
    const committed = packed.filter((file) => !file.endsWith('/private.tgz'));
    expect(committed).toHaveLength(packed.length - 1);
    expect(listTarball(TARBALL)).toEqual(committed);
    expect(listTarball(SCOPED_TARBALL)).toEqual(committed);
  });

  test('can be built and published again, but not with other contents', () => {
    build();
    publish(`./${SCOPED_TARBALL}`);

    const other = tempFolder();
    const manifest = { name: `@${SCOPE}/quorate`, version: RELEASE };
    writeFileSync(join(other, 'package.json'), JSON.stringify(manifest));
    run(other, 'npm', 'pack', '--silent');
    expect(() => publish(join(other, SCOPED_TARBALL))).toThrow('Command failed');
  });

  test('names its scope and its repository, and has no script that needs a clone', () => {
    const manifest = JSON.parse(readInstalled('package.json')) as object;
    expect(manifest).toMatchObject({
      name: `@${SCOPE}/quorate`,
      repository: { url: 'git+https://git.example/Test-Owner/store.git' },
    });
    expect(manifest).not.toHaveProperty('scripts');
  });

  test("runs kvctl, the README's example with a node killed, and every example of the SDK", () => {
    const kvctl = (line: string): string =>
      run(app, 'npx', '--no', '--', 'kvctl', ...line.split(' '));
    const endpoints = listNodeSpecs(layout)
      .map(({ endpoint }) => endpoint)
      .join(',');
    expect(kvctl('--version')).toContain(RELEASE);
    onTestFinished(() => void kvctl('dev cluster down'));
    kvctl(`dev cluster up --base-port ${layout.basePort}`);

    kvctl('dev cluster kill n1');
    const [, program = '', shown] =
      /```js\n(.*?)```\s+```text\n(.*?)```/s.exec(readInstalled('README.md')) ?? [];
    writeFileSync(join(app, 'order.mjs'), program.replace(/127[\d.:,]+/, endpoints));
    expect(run(app, 'env', 'NO_COLOR=1', process.execPath, 'order.mjs')).toBe(shown);
    expect(kvctl(`get order/42 --endpoints ${endpoints}`)).toBe('paid');

    kvctl('dev cluster up');
    const page = readInstalled('src/client/examples/README.md');
    const [forShop] = /npm install express[^`]*/.exec(page) ?? [];
    run(app, 'sh', '-c', `${forShop} --no-audit --no-fund`);
    const examples = [...page.matchAll(/^\$ node (.*)\n([^$`]*)/gm)];
    expect(examples.length).toBeGreaterThan(20);
    for (const [, command = '', printed] of examples) {
      const args = [...`node_modules/quorate/${command}`.split(' '), endpoints];
      expect(run(app, 'env', 'NO_COLOR=1', process.execPath, ...args)).toBe(printed);
    }
  });

  test("has a chart that renders as the package's and the repository's do", () => {
    const values = '--set=image=quorate,monitoring.prometheusRule=true,backup.enabled=true';
    const render = (chart: string): string =>
      run(app, 'helm', 'template', 'quorate', chart, values);
    const expected = render(join(ROOT, 'cluster/deploy/chart'));
    expect(render(join(output, CHART_TARBALL))).toBe(expected);
    expect(render(join(installed, 'cluster/deploy/chart'))).toBe(expected);
  });

  test('has every file that compose.yml mounts or builds from, and its Dockerfile builds without private keys', () => {
    const deploy = join(installed, 'cluster/deploy');
    const { services } = parse(readInstalled('cluster/deploy/compose.yml'), { merge: true }) as {
      services: Record<
        string,
        { volumes: string[]; build?: { context: string; dockerfile: string } }
      >;
    };
    const named = Object.values(services).flatMap(({ volumes, build: from }) => [
      ...volumes.flatMap((volume) => /^\.[^:]*/.exec(volume) ?? []),
      ...(from ? [join(from.context, from.dockerfile)] : []),
    ]);
    expect(named).toEqual(
      expect.arrayContaining(['./alerts.yml', '../../cluster/deploy/Dockerfile']),
    );
    expect(named.filter((path) => !existsSync(join(deploy, path)))).toEqual([]);
    // It would hide dist/ and the bundled dependencies from the build.
    expect(readdirSync(deploy)).not.toContain('Dockerfile.dockerignore');
    run(installed, '../.bin/kvctl', 'cert', 'init', 'prod', '--kubernetes', 'db');
    expectDockerfileBuilds(installed, join(folder, 'image'));
    expect(readdirSync(join(folder, 'image/lib/node_modules/quorate'))).not.toContain('prod');
  });
});
