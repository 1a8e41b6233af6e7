// `unshare` starts a new PID namespace without mounting a new /proc, so the process ids in /proc
// are not those that the program sees. A `CommandGroup` must still end its command.
import { spawnSync } from 'node:child_process';
import { expect, test } from 'vitest';
import { builtUrl } from '../../support/paths.js';

const UNSHARE = ['--map-root-user', '--pid', '--fork'];
const canUnshare = spawnSync('unshare', [...UNSHARE, 'true']).status === 0;

test.runIf(canUnshare)('a command is ended although /proc shows another PID namespace', () => {
  const module = builtUrl('cli/process/command-group.js');
  // The guard, which would end the command if kvctl died, is a stub here.
  const script = `
    const { CommandGroup } = await import('${module}');
    const guard = { add() {}, delete() {} };
    const group = await CommandGroup.start(['sleep', '10'], { environment: {}, guard });
    await group.terminate(5_000);
    process.exit((await group.ended).code);`;
  const args = [...UNSHARE, process.execPath, '--input-type=module', '-e', script];
  // 143 is the exit code after SIGTERM.
  expect(spawnSync('unshare', args).status).toBe(143);
});
