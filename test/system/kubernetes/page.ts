export interface Step {
  readonly command: string;
  /** The output that the page shows, if the command is in a `console` block. */
  readonly output?: RegExp;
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

/** In the output, `...` stands for any text. Whitespace may differ, because column widths vary. */
function parseTranscript(transcript: string): Step {
  const [command = '', ...lines] = transcript.split('\n');
  const parts = lines
    .join('\n')
    .split('...')
    .map((part) =>
      part
        .trim()
        .replaceAll(/[$()*+.?[\\\]^{|}]/g, '\\$&')
        .replaceAll(/\s+/g, '\\s+'),
    );
  return { command, output: new RegExp(`^\\s*${parts.join('.*')}\\s*$`, 's') };
}
