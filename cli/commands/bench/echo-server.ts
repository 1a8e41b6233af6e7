import { once } from 'node:events';
import { writeData } from '../../output/output.js';
import { Command } from 'commander';

/** Started by `bench --echo`. Runs until its standard input ends. */
export function echoServerCommand(): Command {
  return new Command('echo-server').action(async () => {
    const { startEchoServer } = await import('../../../src/wire/server/echo.js');
    const server = await startEchoServer();
    await writeData(`${server.endpoint}\n`);
    process.stdin.resume();
    await once(process.stdin, 'end');
    server.close();
  });
}
