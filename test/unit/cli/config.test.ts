import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import {
  toEnvironmentName,
  loadConfig,
  type ConfigSources,
} from '../../../cli/commands/serve/config.js';
import { KvError } from '../../../src/core/errors.js';
import { planDefaultMemory } from '../../../src/core/memory-plan.js';
import { memoryLimitBytes } from '../../../src/io/resources.js';
import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import { TestCa } from '../../support/identities.js';
import { SETTINGS } from '../../../src/node/settings.js';
import { tempFolder } from '../../support/temp-folder.js';

const MEMBERS = 'n1=127.0.0.1:7101/z1,n2=127.0.0.1:7102/z2';
/** The flags that every node needs. */
const COMPLETE = { node: 'n1', members: MEMBERS, data: 'data' };

let folder: string;
beforeAll(() => {
  folder = tempFolder();
});

function load(sources: Partial<ConfigSources>) {
  return loadConfig({ flags: {}, environment: {}, file: undefined, isTerminal: false, ...sources });
}

/** Returns the message with which the configuration is refused. Throws if it is accepted. */
function refusalOf(sources: Partial<ConfigSources>): string {
  try {
    load(sources);
  } catch (error) {
    expect(error).toBeInstanceOf(KvError);
    expect((error as KvError).code).toBe('INVALID_ARGUMENT');
    return (error as KvError).message;
  }
  throw new Error('it was accepted');
}

function tomlFile(text: string | Uint8Array): string {
  const path = join(folder, 'node.toml');
  writeFileSync(path, text);
  return path;
}

describe('the configuration of a node', () => {
  test('accepts seeds as text or as a list, and names an invalid address', () => {
    const seeds = ['10.0.0.1:7101', 'node-2:7101'];
    expect(load({ flags: { ...COMPLETE, seeds: seeds.join(', ') } }).seeds).toEqual(seeds);
    expect(
      load({ flags: COMPLETE, file: tomlFile(`seeds = ["${seeds.join('","')}"]`) }).seeds,
    ).toEqual(seeds);
    const message = refusalOf({ flags: { ...COMPLETE, seeds: '10.0.0.1:7101,node-2' } });
    expect(message).toBe('--seeds: "node-2" is not HOST:PORT with a port of 1 to 65535');
  });

  test.each([
    ['256MB', 256e6],
    ['256m', 256e6],
    ['512Mi', 2 ** 29],
    ['1GiB', 2 ** 30],
    ['1.5 gb', 1.5e9],
    ['300000000', 3e8],
  ])('takes %s as a size of memory', (memory, bytes) => {
    expect(load({ flags: { ...COMPLETE, memory } }).memory.totalBytes).toBe(bytes);
  });

  test.each(['512', '100MB', '65GiB', 'much', '-1GB', '1iB', '1e9'])(
    'refuses %s as memory',
    (memory) => {
      expect(refusalOf({ flags: { ...COMPLETE, memory } })).toMatch(
        /^--memory: must be a size from/,
      );
    },
  );

  test('defaults to half of the available memory, but to at least 192 MiB and at most 1,536 MiB', () => {
    const defaults = [256, 1_024, 2_560, 65_536].map(
      (mib) => planDefaultMemory(mib * 2 ** 20).totalBytes / 2 ** 20,
    );
    expect(defaults).toEqual([192, 512, 1_280, 1_536]);
  });

  test('needs only the node id, the member list and a data folder', () => {
    const members = [
      { id: 'n1', address: '127.0.0.1:7101', zone: 'z1' },
      { id: 'n2', address: '127.0.0.1:7102', zone: 'z2' },
    ];
    expect(load({ flags: COMPLETE })).toEqual({
      cluster: 'quorate',
      node: 'n1',
      listen: { host: '127.0.0.1', port: 7101 },
      members,
      // `given` and `explicit` keep what was configured, which the cluster may later change.
      given: members,
      explicit: { members },
      seeds: [],
      replication: 3,
      keyGroups: false,
      data: 'data',
      memory: planDefaultMemory(memoryLimitBytes()),
      maxDriftMs: 500,
      maxValueBytes: 1_048_576,
      timing: DEFAULT_TIMING,
      graceMs: 10_000,
      insecure: false,
      unsafeFaults: false,
      logLevel: 'info',
      logFormat: 'json',
    });
  });

  test('prefers a flag to the environment, and the environment to the file', () => {
    const file = tomlFile('replication = 1\nmax-drift-ms = 100\ncluster = "file"\n');
    const config = load({
      flags: { ...COMPLETE, replication: '5' },
      environment: { QUORATE_REPLICATION: '4', QUORATE_MAX_DRIFT_MS: '200' },
      file,
    });
    expect([config.replication, config.maxDriftMs, config.cluster]).toEqual([5, 200, 'file']);
  });

  test('accepts every setting from every source', async () => {
    const ca = await TestCa.create();
    const identity = await ca.identity('node', 'n1');
    const values: Record<string, string> = {
      identity,
      insecure: 'true',
      cluster: 'c',
      node: 'n1',
      listen: '0.0.0.0:9',
      members: MEMBERS,
      seeds: '10.0.0.1:7101,10.0.0.2:7101',
      replication: '2',
      cells: 'true',
      'key-groups': 'true',
      data: '/d',
      memory: '300MB',
      'max-drift-ms': '11',
      'max-value-bytes': '12',
      'anti-entropy-ms': '1000',
      'grace-ms': '13',
      'metrics-port': '9101',
      'otlp-endpoint': 'http://127.0.0.1:27318',
      'trust-folder': 't0123456789ab',
      'unsafe-faults': 'true',
      'log-level': 'warn',
      'log-format': 'pretty',
    };
    expect(Object.keys(values)).toEqual(SETTINGS.map(({ name }) => name));
    const environment = Object.fromEntries(
      Object.entries(values).map(([name, value]) => [toEnvironmentName(name), value]),
    );
    expect(Object.keys(environment)).toContain('QUORATE_MAX_DRIFT_MS');
    const toml = Object.entries(values).map(
      ([name, value]) => `${name} = ${JSON.stringify(value)}`,
    );
    const fromFlags = load({ flags: values });
    expect(load({ environment })).toEqual(fromFlags);
    expect(load({ file: tomlFile(toml.join('\n')) })).toEqual(fromFlags);
    expect(fromFlags.unsafeFaults).toBe(true);
  });

  test('serves metrics on loopback unless a host is given', () => {
    const [alone, withHost] = [9101, '[::]:9101'].map((given) =>
      load({ flags: { ...COMPLETE, 'metrics-port': given } }),
    );
    expect(alone).toMatchObject({ metricsHost: '127.0.0.1', metricsPort: 9101 });
    expect(withHost).toMatchObject({ metricsHost: '[::]', metricsPort: 9101 });
    expect(refusalOf({ flags: { ...COMPLETE, 'metrics-port': 'host:0' } })).toContain('1 to 65535');
  });

  test('refuses a file with an unknown key, and names the key', () => {
    const file = tomlFile('replicas = 3\n');
    expect(refusalOf({ flags: COMPLETE, file })).toMatch(
      /unknown key "replicas"; valid keys are .*cluster,/,
    );
  });

  test('refuses a file that is not TOML, and names the line', () => {
    expect(refusalOf({ flags: COMPLETE, file: tomlFile('node = "n1"\n= 3\n') })).toMatch(/line 2/);
  });

  test('accepts a file with Windows line ends or in UTF-16, and names the line for other encodings', () => {
    const text = '# für alle\r\nreplication = 5\r\ncluster = "file"\r\n';
    for (const bytes of [Buffer.from(`\ufeff${text}`), Buffer.from(`\ufeff${text}`, 'utf16le')]) {
      const file = tomlFile(bytes);
      expect(load({ flags: COMPLETE, file })).toMatchObject({ replication: 5, cluster: 'file' });
    }
    const message = refusalOf({ flags: COMPLETE, file: tomlFile(Buffer.from(text, 'latin1')) });
    expect(message).toMatch(/^config file .*: line 1 is not utf-8$/);
  });

  test('refuses a missing file, and names it', () => {
    expect(refusalOf({ file: join(folder, 'none.toml') })).toMatch(/none\.toml/);
  });

  test.each([
    ['--replication', { replication: '10' }, 'whole number from 1 to 9'],
    ['--replication', { replication: '1.5' }, 'whole number from 1 to 9'],
    ['--listen', { listen: '127.0.0.1:70000' }, 'port of 1 to 65535'],
    ['--cluster', { cluster: 'a b' }, '1 to 64 characters'],
    ['--anti-entropy-ms', { 'anti-entropy-ms': '99' }, 'whole number from 100 to 86400000'],
    ['--members', { members: 'n1' }, 'is not ID=HOST:PORT'],
    ['--members', { members: `${MEMBERS},n1=127.0.0.1:1` }, 'names a node id twice'],
    ['--members', { members: `${MEMBERS},n9=127.0.0.1:7101` }, 'names an address twice'],
    ['--max-value-bytes', { 'max-value-bytes': '9999999' }, '1 to 2097152'],
    ['--log-level', { 'log-level': 'loud' }, 'debug, info, warn or error'],
  ])('refuses %s in %j, and says "%s"', (flag, flags, problem) => {
    const message = refusalOf({ flags: { ...COMPLETE, ...flags } });
    expect(message).toContain(`${flag}: `);
    expect(message).toContain(problem);
  });

  test('refuses a node that is not in the member list, and names the members', () => {
    expect(refusalOf({ flags: { ...COMPLETE, node: 'n7' } })).toBe(
      'node: "n7" is not in the member list (n1, n2)',
    );
  });

  test('names the three ways to set a missing setting', () => {
    expect(refusalOf({ flags: { node: 'n1', members: MEMBERS } })).toBe(
      'data: missing; set --data, QUORATE_DATA, or data in the config file',
    );
  });
});

/** Makes a folder look as if it held a store. */
function createStoreIn(path: string): void {
  mkdirSync(join(folder, path), { recursive: true });
  writeFileSync(join(folder, path, 'CURRENT'), '');
}

describe('among the paths in the settings,', () => {
  let warnings: string[];
  const flags = { node: 'n1', members: MEMBERS };

  /** Sources with a config file in `etc`, for a node that is started in `work`. */
  function sourcesWithFile(
    toml: string,
    more: Partial<ConfigSources> = {},
  ): Partial<ConfigSources> {
    for (const name of ['etc', 'work', 'home']) {
      rmSync(join(folder, name), { recursive: true, force: true });
      mkdirSync(join(folder, name));
    }
    vi.spyOn(process, 'cwd').mockReturnValue(join(folder, 'work'));
    vi.stubEnv('HOME', join(folder, 'home'));
    onTestFinished(() => void vi.restoreAllMocks().unstubAllEnvs());
    writeFileSync(join(folder, 'etc/node.toml'), toml);
    warnings = [];
    return {
      flags,
      file: join(folder, 'etc/node.toml'),
      warn: (line) => warnings.push(line),
      ...more,
    };
  }

  test.each([
    ['data', 'etc/data'],
    ['../data', 'data'],
    ['~/data', 'home/data'],
    ['~', 'home'],
  ])('data = "%s" in etc/node.toml resolves to %s', (given, path) => {
    expect(load(sourcesWithFile(`data = "${given}"`)).data).toBe(join(folder, path));
    expect(warnings).toEqual([]);
  });

  test('~ is expanded in the environment too, and a relative flag stays as it is', () => {
    const environment = { QUORATE_DATA: '~/data' };
    expect(load(sourcesWithFile('', { environment })).data).toBe(join(folder, 'home/data'));
    expect(load(sourcesWithFile('', { flags: COMPLETE })).data).toBe('data');
    expect(refusalOf(sourcesWithFile('data = "~other/data"'))).toContain('only ~ and ~/');
  });

  // These paths normally resolve elsewhere. An existing store in the working folder wins, with a
  // warning.
  test.each(['data', '~/data'])('a store at %s in the working folder is used', (given) => {
    const sources = sourcesWithFile(`data = "${given}"`);
    createStoreIn(`work/${given}`);
    expect(load(sources).data).toBe(join(folder, 'work', given));
    expect(warnings).toEqual([expect.stringContaining(join(folder, 'work', given))]);
  });

  test('a relative data folder is refused if both its possible locations hold a store', () => {
    const sources = sourcesWithFile('data = "data"');
    createStoreIn('work/data');
    createStoreIn('etc/data');
    expect(refusalOf(sources)).toMatch(/etc.data and .*work.data/);
  });

  test.each([
    // A path is relative to the config file. One that exists only in the working folder causes a
    // warning.
    ['n1.pem', 'etc/n1.pem', 0],
    ['n1.pem', 'work/n1.pem', 1],
    ['n1', 'etc/n1', 0],
    ['n1', 'home/.quorate/n1.pem', 0],
  ])('identity = "%s" finds the file %s, with %i warnings', async (given, path, warned) => {
    const identity = await (await TestCa.create()).identity('node', 'n1');
    const sources = sourcesWithFile(`data = "data"\nidentity = "${given}"`);
    mkdirSync(join(folder, 'home/.quorate'));
    writeFileSync(join(folder, path), identity, { mode: 0o600 });
    expect(load(sources).identity?.pathOrPem).toBe(join(folder, path));
    expect(warnings).toHaveLength(warned);
  });

  test('a data folder with literal quotes is refused, from every source', () => {
    const problem = 'the path has literal quotes';
    expect(refusalOf(sourcesWithFile(`data = '"/volume"'`))).toContain(problem);
    expect(refusalOf(sourcesWithFile('', { flags: { ...COMPLETE, data: "'data'" } }))).toContain(
      problem,
    );
    const environment = { QUORATE_DATA: '"/volume"' };
    expect(refusalOf(sourcesWithFile('', { environment }))).toContain(`QUORATE_DATA: ${problem}`);
    const sources = sourcesWithFile('data = "~/data"');
    vi.stubEnv('HOME', '"/home"');
    expect(refusalOf(sources)).toContain(problem);
  });

  test.each(['data', 'identity'])('a URL is refused as %s, from every source', (setting) => {
    const url = 'gs://bucket/x';
    const rest = setting === 'data' ? '' : 'data = "data"';
    expect(refusalOf(sourcesWithFile(`${rest}\n${setting} = "${url}"`))).toContain('is a URL');
    const environment = { [toEnvironmentName(setting)]: url };
    expect(refusalOf(sourcesWithFile(rest, { environment }))).toContain('is a URL');
  });

  test('overridden settings and unknown variables are named, but not their values', () => {
    const environment = {
      QUORATE_DATA: '/b',
      QUORATE_REPLICATION: '3',
      QUORATE_REPLICAS: '5',
      QUORATE_TOKEN: 'set by kvctl lock',
      QUORATE_SERVICE_HOST: 'set by Kubernetes',
    };
    load(sourcesWithFile('data = "/a"\nreplication = 3', { environment }));
    expect(warnings).toEqual([
      expect.stringContaining('QUORATE_REPLICAS is not a known setting'),
      `QUORATE_DATA overrides data in ${join(folder, 'etc/node.toml')}`,
    ]);
  });
});
