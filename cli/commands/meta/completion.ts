import { writeData } from '../../output/output.js';
import { Argument, Command } from 'commander';
import { completeWords, COMPLETION_SCRIPTS, formatCompletion } from './complete.js';
import { KvCommand } from '../../options/kv-command.js';

/** `kvctl completion` prints the script that sets up tab completion in a shell. */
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

/**
 * The internal command that the completion scripts call, with the words typed so far after `--`. It
 * prints the candidates.
 */
export function completeCommand(program: Command): Command {
  return new Command('complete')
    .argument('[words...]')
    .allowUnknownOption()
    .helpOption(false)
    .action(async (words: string[]) => {
      await writeData(formatCompletion(completeWords(program, words)));
    });
}
