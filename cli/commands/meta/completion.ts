// The commands about kvctl itself, which need no cluster.

import { once } from 'node:events';
import { RELEASE } from '../../../src/release.js';
import { printFields, writeData } from '../../output/output.js';
import { Argument, Command } from 'commander';
import { complete, COMPLETION_SCRIPTS, completionText } from './complete.js';
import { KvCommand } from '../../options/kv-command.js';

export function completionCommand(): Command {
  return new KvCommand('completion', 'print a shell completion script')
    .addArgument(new Argument('<shell>').choices(Object.keys(COMPLETION_SCRIPTS)))
    .details(
      `
bash:  source <(kvctl completion bash)                  in ~/.bashrc
zsh:   source <(kvctl completion zsh)                   in ~/.zshrc, after compinit
fish:  kvctl completion fish | source                   in ~/.config/fish/config.fish`,
    )
    .action(async (shell: keyof typeof COMPLETION_SCRIPTS) => {
      await writeData(COMPLETION_SCRIPTS[shell]);
    });
}

/** Called by the completion scripts, with the words of the command line after `--`. */
export function completeCommand(program: Command): Command {
  return new Command('complete')
    .argument('[words...]')
    .allowUnknownOption()
    .helpOption(false)
    .action(async (words: string[]) => {
      await writeData(completionText(complete(program, words)));
    });
}

export function versionCommand(): KvCommand {
  return new KvCommand('version', 'print the kvctl version').run((settings) => {
    const view = { kvctl: RELEASE, node: process.version };
    return printFields(settings.output, Object.entries(view), view);
  });
}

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
