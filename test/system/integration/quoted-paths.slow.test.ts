// Some environment files keep the quotes of `QUORATE_DATA="/volume"`. The path is then relative,
// and a node would store its data outside the volume.

import { mkdirSync, readdirSync, realpathSync, renameSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { startNode } from '../../../src/node/embedded.js';
import { eventually } from '../../support/eventually.js';
import { kvctlOk, kvctlTranscript, startKvctl } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';

const SERVE = 'serve --node n1 --replication 1 --members n1=';

test.each(['QUORATE_DATA', 'QUORATE_CONFIG', 'QUORATE_IDENTITY'])(
  'a node refuses %s with literal quotes, and creates nothing',
  async (variable) => {
    const cwd = tempFolder();
    const [port] = await freePorts(1);
    const env = { QUORATE_DATA: 'data', [variable]: `"${cwd}"` };
    // The transcript is `EXIT CODE: OUTPUT`, and 2 means wrong usage.
    expect(await kvctlTranscript(`${SERVE}127.0.0.1:${port}`, { cwd, env })).toMatch(
      /^2: .*literal quotes/,
    );
    expect(readdirSync(cwd)).toEqual([]);
  },
);

test('an embedded node refuses a new folder with literal quotes', async () => {
  const [port] = await freePorts(1);
  const starting = startNode({ node: 'n1', members: [`n1=127.0.0.1:${port}`], data: '"/volume"' });
  await expect(starting).rejects.toThrow('data: the path has literal quotes');
});

test('a node still serves an existing folder whose path has quotes, and its advice to move the folder works', async () => {
  const cwd = tempFolder();
  const endpoints = [`127.0.0.1:${(await freePorts(1))[0]}`];
  /** Returns the output of the command, followed by the log of the node. */
  const runWithNode = async (data: string, command: string): Promise<string> => {
    const node = startKvctl(`${SERVE}${endpoints[0]}`, { cwd, env: { QUORATE_DATA: data } });
    onTestFinished(() => void node.child.kill('SIGKILL'));
    await eventually('the node has started', () => node.output.stderr.includes('node.started'));
    const output = await kvctlOk(`${command} --timeout 30s`, { endpoints });
    node.child.kill();
    return output + (await node.ended).stderr;
  };
  const volume = join(cwd, 'volume');
  const [quoted, quotedFolder] = [`"${volume}"`, join(cwd, `"${volume}"`)];
  mkdirSync(quotedFolder, { recursive: true });
  // With `./` in front, the path does not begin with a quote, so the node creates its data there.
  await runWithNode(`./${quoted}`, 'put greeting hello');
  const output = await runWithNode(quoted, 'get greeting');
  expect(output).toMatch(/^hello.*"warn".*QUORATE_DATA: the quotes are part/s);
  expect(output).toContain(
    JSON.stringify(`so it means ${realpathSync(quotedFolder)}`).slice(1, -1),
  );
  renameSync(quotedFolder, volume);
  expect(await runWithNode(volume, 'get greeting')).toMatch(/^hello(?!.*quotes)/s);
});
