import { spawnSync } from 'node:child_process';
import { expect, test } from 'vitest';

const UNSHARE = ['--map-root-user', '--pid', '--fork'];
const canUnshare = spawnSync('unshare', [...UNSHARE, 'true']).status === 0;

test.runIf(canUnshare)('a command is ended although /proc shows another PID namespace', () => {
  const folder = new URL('../../../cli/process/', import.meta.url).href;
  const script = `
    const { CommandGroup } = await import('${folder}command-group.js');
    const guard = { add() {}, delete() {} };
    const group = await CommandGroup.start(['sleep', '10'], { environment: {}, guard });
    await group.end(5_000);
    process.exit((await group.ended).code);`;
  const args = [...UNSHARE, process.execPath, '--input-type=module', '-e', script];
  expect(spawnSync('unshare', args).status).toBe(143);
});
