// Shell completion for kvctl. On each Tab, a small script in the shell runs `kvctl complete --
// WORDS`, which computes the candidates here.

import type { Command, Option } from 'commander';

export interface Completion {
  readonly words: readonly (readonly [word: string, description: string])[];
  /** Whether the shell should also offer file names. */
  readonly offersFiles: boolean;
}

/** Matches the flags of options whose value is a file name. */
const FILE_PLACEHOLDER = /<(?:file|path|folder)>/i;

/**
 * Completes the last of `words`, the words after `kvctl` on the command line. Commands and options
 * are read from `program`, so a new command needs no change here.
 */
export function completeWords(program: Command, words: readonly string[]): Completion {
  const current = words.at(-1) ?? '';
  let command = program;
  let argumentsSeen = 0;
  // The option whose value is the next word, if any.
  let pendingOption: Option | undefined;
  for (const word of words.slice(0, -1)) {
    if (pendingOption !== undefined) {
      pendingOption = undefined;
    } else if (word.startsWith('-')) {
      const option = word.includes('=') ? undefined : findOption(command, word);
      // In commander, `required` and `optional` both mean that the option takes a value.
      pendingOption = option?.required || option?.optional ? option : undefined;
    } else {
      const sub = command.commands.find((subcommand) => subcommand.name() === word);
      if (sub === undefined) argumentsSeen++;
      else command = sub;
    }
  }
  if (pendingOption !== undefined) return completeOptionValue(pendingOption, current, '');
  if (current.startsWith('-')) return completeOption(command, current);
  const visible = command.createHelp().visibleCommands(command);
  const commands = visible.map((sub) => [sub.name(), sub.description()] as const);
  const { registeredArguments } = command;
  // The positional argument being typed. Extra words count as the last one, which may be variadic.
  const argument = registeredArguments[Math.min(argumentsSeen, registeredArguments.length - 1)];
  const choices = (argument?.argChoices ?? []).map((choice) => [choice, ''] as const);
  return {
    words: [...commands, ...choices].filter(([word]) => word.startsWith(current)),
    offersFiles: argument?.name() === 'file' && argumentsSeen < registeredArguments.length,
  };
}

function completeOption(command: Command, current: string): Completion {
  const assignment = /^(--[^=]+)=(.*)$/.exec(current);
  if (assignment !== null) {
    const [, name = '', value = ''] = assignment;
    const option = findOption(command, name);
    return option === undefined
      ? { words: [], offersFiles: false }
      : completeOptionValue(option, value, `${name}=`);
  }
  const words = collectOptions(command)
    .filter(({ hidden }) => !hidden)
    .map(({ long, short, description }) => [long ?? short ?? '', description] as const);
  return {
    words: [...words, ['--help', 'explain the command'] as const].filter(([word]) =>
      word.startsWith(current),
    ),
    offersFiles: false,
  };
}

/**
 * Completes an option's value. `prefix` is `--name=` if the value is in the same word, and
 * otherwise empty.
 */
function completeOptionValue(option: Option, current: string, prefix: string): Completion {
  const words = (option.argChoices ?? [])
    .filter((choice) => choice.toLowerCase().startsWith(current.toLowerCase()))
    .map((choice) => [prefix + choice, ''] as const);
  return { words, offersFiles: prefix === '' && FILE_PLACEHOLDER.test(option.flags) };
}

function findOption(command: Command, word: string): Option | undefined {
  return collectOptions(command).find(({ long, short }) => long === word || short === word);
}

/** Returns the command's own options and those of its ancestors. */
function collectOptions(command: Command): readonly Option[] {
  return command.parent === null
    ? command.options
    : [...command.options, ...collectOptions(command.parent)];
}

/**
 * Formats one line per candidate: the word, a tab and its description. A final line `:files` asks
 * the shell to complete file names.
 */
export function formatCompletion({ words, offersFiles }: Completion): string {
  const lines = words.map(([word, description]) => `${word}\t${description.split('\n')[0]}\n`);
  return lines.join('') + (offersFiles ? ':files\n' : '');
}

/**
 * Scripts for the shell to source. They pass the typed words to `kvctl complete --` as arguments
 * and never evaluate them: completing a half-typed command must not run any part of it.
 */
export const COMPLETION_SCRIPTS = {
  bash: `# kvctl completion for bash. Add to ~/.bashrc:  source <(kvctl completion bash)
_kvctl() {
  local line word=\${COMP_WORDS[COMP_CWORD]} words=() i joined
  # bash cuts words at = and :, the commands do not.
  for ((i = 1; i <= COMP_CWORD; i++)); do
    joined=\${COMP_WORDS[i]}
    while [[ $i -lt $COMP_CWORD && ( \${COMP_WORDS[i+1]} == [=:]* || \${COMP_WORDS[i]} == [=:] ) ]]; do
      i=$((i + 1))
      joined+=\${COMP_WORDS[i]}
    done
    words+=("$joined")
  done
  COMPREPLY=()
  while IFS= read -r line; do
    if [[ $line == :files ]]; then
      # bash then quotes blanks and ends folders with a slash.
      compopt -o filenames 2>/dev/null
      while IFS= read -r line; do COMPREPLY+=("$line"); done < <(compgen -f -- "$word")
    else
      line=\${line%%$'\\t'*}
      # Only what follows the last = is to be inserted.
      [[ $line == --*=* ]] && line=\${line#*=}
      COMPREPLY+=("$line")
    fi
  done < <("\${COMP_WORDS[0]}" complete -- "\${words[@]}" 2>/dev/null)
  return 0
}
complete -F _kvctl kvctl
`,
  zsh: `#compdef kvctl
# kvctl completion for zsh. Add to ~/.zshrc, after compinit:  source <(kvctl completion zsh)
_kvctl() {
  local line files=0
  local -a found
  for line in "\${(@f)$("\${words[1]}" complete -- "\${(@)words[2,CURRENT]}" 2>/dev/null)}"; do
    if [[ $line == :files ]]; then
      files=1
    elif [[ -n $line ]]; then
      found+=("\${\${line%%$'\\t'*}//:/\\\\:}:\${line#*$'\\t'}")
    fi
  done
  (( \${#found} )) && _describe kvctl found
  (( files )) && _files
  return 0
}
compdef _kvctl kvctl
`,
  fish: `# kvctl completion for fish. Save as ~/.config/fish/completions/kvctl.fish, or:  kvctl completion fish | source
function __kvctl_complete
  set -l words (commandline -opc) (commandline -ct)
  for line in ($words[1] complete -- $words[2..-1] 2>/dev/null)
    if test "$line" = ":files"
      __fish_complete_path (commandline -ct)
    else
      echo $line
    end
  end
end
complete -c kvctl -f -a '(__kvctl_complete)'
`,
};
