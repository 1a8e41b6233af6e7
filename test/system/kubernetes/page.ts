// Extracts the commands and their expected output from a page of the manual.

export interface Step {
  readonly command: string;
  /** The output that the page shows, if the command is in a `console` block. */
  readonly output?: RegExp;
  /** The same, for output whose lines may come in another order. */
  readonly lines?: readonly RegExp[];
}

/** The commands of the `sh` and `console` blocks between a heading and the next one. */
export function stepsUnder(page: string, heading: string): Step[] {
  const section = page.split(/^#+ /m).find((each) => each.startsWith(`${heading}\n`)) ?? '';
  const blocks = [...section.replaceAll(/\\\n */g, '').matchAll(/^```(sh|console)\n(.*?)\n```/gms)];
  if (blocks.length === 0) throw new Error(`there are no commands under "${heading}"`);
  return blocks.flatMap(([, language, text = '']): Step[] =>
    language === 'sh'
      ? text.split('\n').map((command) => ({ command }))
      : text.split(/^\$ /m).slice(1).map(parseTranscript),
  );
}

function parseTranscript(transcript: string): Step {
  const [command = '', ...lines] = transcript.split('\n');
  return {
    command,
    output: new RegExp(`^\\s*${patternOf(lines.join('\n'))}\\s*$`, 's'),
    lines: lines.map((line) => new RegExp(patternOf(line))),
  };
}

/** In the output, `...` stands for any text. Whitespace may differ, because column widths vary. */
function patternOf(output: string): string {
  const parts = output.split('...').map((part) =>
    part
      .trim()
      .replaceAll(/[$()*+.?[\\\]^{|}]/g, '\\$&')
      .replaceAll(/\s+/g, '\\s+'),
  );
  return parts.join('.*');
}
