import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { expect, onTestFinished, test } from 'vitest';
import { findTakenPort } from '../../../cluster/node-process.js';
import { listNodeSpecs } from '../../../cluster/state/layout.js';
import { KVCTL } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';

/** What differs between runs, and what stands for it when outputs are compared. */
const VARYING: readonly (readonly [RegExp, string])[] = [
  [/[\da-f]{12}-[\da-f]{4}-[\da-f]{16}/g, '<version>'],
  [/\d{4}-\d\d-\d\dT[\d:.]+Z/g, '<time>'],
  [/ in [\d.]+ m?s\b/g, ' in <duration>'],
  [/ +/g, ' '],
  // Either n2 or n3 may log the repair, and may repair the keys together or one at a time.
  [
    /n[23] (info repair.done repaired:) [12] (keys differed from) n[23]/g,
    '<node> $1 <keys> $2 <node>',
  ],
];

const normalize = (text: string) =>
  VARYING.reduce((result, [varying, name]) => result.replaceAll(varying, name), text.trim());

/** Matches the whole of an output. In `shown`, `…` stands for any text. */
function patternOf(shown: string): RegExp {
  const parts = normalize(shown).split(/\s*…\s*/);
  return new RegExp(
    `^${parts.map((part) => part.replaceAll(/[^\w\s<>]/g, '\\$&')).join('.*')}$`,
    's',
  );
}

async function freeBasePort(): Promise<number> {
  const [basePort = 0] = await freePorts(1);
  const taken = await findTakenPort(listNodeSpecs({ nodeCount: 3, basePort }));
  return taken === undefined ? basePort : freeBasePort();
}

test('each command of the tutorial prints what the page shows', async () => {
  const folder = tempFolder();
  const basePort = await freeBasePort();
  const withFreePorts = (text: string) =>
    // The page uses the ports 7101 to 7103.
    text.replaceAll(/:710([123])/g, (_, at: string) => `:${basePort + Number(at) - 1}`);
  const env = {
    ...process.env,
    NO_COLOR: '1',
    KVCTL_ENDPOINTS: withFreePorts('127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103'),
  };
  const run = (line: string) =>
    new Promise<{ failure: string | undefined; output: string }>((resolve) => {
      const command = line
        .replace(/ up$/, ` up --base-port ${basePort}`)
        .replace('npm run -s cluster --', `node dist/cluster/main.js --state-dir "${folder}"`)
        .replace('npx kvctl', `node "${KVCTL}"`);
      execFile('sh', ['-c', `exec 2>&1; ${command}`], { env }, (error, stdout) =>
        resolve({ failure: error?.message, output: normalize(stdout) }),
      );
    });
  onTestFinished(async () => {
    await run('npm run -s cluster -- wipe --yes');
  });

  const page = withFreePorts(readFileSync('src/client/docs/tutorial.md', 'utf8'));
  // A step is a line that starts with `$ `, and the output that the page shows below it.
  const steps = [...page.matchAll(/^\$ (.*)\n([^]*?)(?=^\$ |^```)/gm)];
  // Guards against a pattern that no longer finds the page's commands.
  expect(steps.length).toBeGreaterThan(15);
  for (const [, line = '', shown = ''] of steps) {
    const expected = {
      failure: undefined,
      output: expect.stringMatching(patternOf(shown)) as unknown,
    };
    if (line.includes('# repeat until')) {
      await expect
        .poll(() => run(line), { timeout: 60_000, interval: 500, message: line })
        .toEqual(expected);
    } else {
      expect(await run(line), line).toEqual(expected);
    }
  }
});
