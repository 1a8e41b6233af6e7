import { once } from 'node:events';
import { writeData } from '../../output/output.js';
import { Command } from 'commander';

/**
 * The internal command that `kvctl bench --echo` starts as a child process, to measure bare gRPC as
 * a baseline. It prints the endpoint of an echo server, and runs until its standard input closes.
 */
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
