// `script` runs the local cluster's command line (`npm run cluster`), and `succeed` also requires
// exit code 0. `shows` waits until a section of the console's page contains a text.
//
// The script's `up`, `down`, `add`, `remove` and `kill` act on the local cluster, and exit code 2
// means wrong usage. `tab.problems` lists the page's script errors and forbidden requests.

import { afterAll, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { kvctl, kvctlOk } from '../../support/kvctl.js';
import { cleanUp, folder, freeBasePort, script, succeed } from '../integration/cluster-script.js';
import { launchBrowser, openPage, runConsole, shows } from './browser.js';

afterAll(cleanUp);

test(
  'the console and kvctl show key groups, and a cell that is added, shrunk, refilled and removed',
  { timeout: 600_000 },
  async () => {
    const port = await freeBasePort(/* ports */ 6);
    const options = { endpoints: [`127.0.0.1:${port}`] };
    const up = ['up', '--base-port', `${port}`];
    // Four nodes do not divide into cells of three, and the flags cannot be added later.
    expect((await script(...up, '--cells', '--nodes', '4')).code).toBe(2);
    await succeed(...up, '--nodes', '1');
    for (const flag of ['--cells', '--key-groups'])
      expect((await script(...up, flag)).stderr).toContain(`was created without ${flag}`);
    await cleanUp();
    expect(await succeed(...up, '--cells', '--key-groups')).toContain('key groups are on');
    await kvctlOk('put user/{42}/cart full', options);
    await succeed('down');
    await succeed('up');
    expect(
      JSON.parse(await kvctlOk('cluster placement --key user/{42}/cart -o json', options)),
    ).toMatchObject({ group: '42', cell: expect.stringMatching(/^cell:/) });
    expect(await kvctlOk('cluster placement -o table', options)).toMatch(/PARTITIONS +CELL/);
    // Placement is deterministic, and gives 134 of the 256 partitions to the first cell.
    expect(await kvctlOk('cluster placement -o raw', options)).toContain('\t134\t0\tcell:1');

    await using browser = await launchBrowser();
    await using served = await runConsole('dist/cluster/main.js', 'ui', '--state-dir', folder);
    await using tab = await openPage(browser, served.address);
    await shows(tab.page, 'Nodes', 'key groups');
    await shows(tab.page, 'cell:2', /3 of 3 serving.*n4.*n5.*n6/);
    expect(await succeed('remove', 'n6')).toMatch(/would hold 256 of 256.*change started/s);
    await shows(tab.page, 'Findings', 'cell:2 has 2 of 3 members');
    await succeed('add', '--cells');
    expect(await kvctlOk('cluster placement -o table', options)).toMatch(/n6 .*z3/);
    expect((await kvctl('cluster remove --cell cell:2', options)).stderr).toContain(
      'name one of its members',
    );
    await shows(tab.page, 'cell:2', '3 of 3 serving');
    await eventually(
      'the cell is whole',
      async () => !(await kvctl('doctor', options)).stdout.includes('cell:2'),
    );
    // Remove the whole cell of n4, although one of its members is down.
    await succeed('kill', 'n5');
    await succeed('remove', 'n4', '--cell');
    await shows(tab.page, 'Nodes', '3 nodes');
    expect(await kvctlOk('get user/{42}/cart', options)).toContain('full');
    expect(tab.problems).toEqual([]);
  },
);
