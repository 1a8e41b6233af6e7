import { readFileSync, writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { format } from 'prettier';

const FOLDER = new URL('../../../../test/bench/', import.meta.url);
/** The page that has each part. */
const PAGES = {
  speed: 'README.md',
  transactions: 'README.md',
  queue: 'README.md',
  'round-trips': '../../cluster/docs/networks.md',
  nodes: 'scale.md',
  rebuild: 'scale.md',
  'large-group': 'scale.md',
  soak: 'scale.md',
  failover: 'stress.md',
  load: 'stress.md',
};

/** A line may have fewer cells than there are titles. */
export function markdownTable(
  titles: readonly string[],
  lines: readonly (readonly string[])[],
): string {
  const widths = titles.map((title, at) =>
    Math.max(3, title.length, ...lines.map((cells) => cells[at]?.length ?? 0)),
  );
  return [titles, widths.map((width) => '-'.repeat(width)), ...lines]
    .map((cells) => `| ${widths.map((width, at) => (cells[at] ?? '').padEnd(width)).join(' | ')} |`)
    .join('\n');
}

/**
 * Puts `text` between `<!-- NAME -->` and `<!-- /NAME -->` in its page. A chart is written to
 * NAME.svg, for the page to show.
 */
export async function putInPage(
  name: keyof typeof PAGES,
  text: string,
  chart?: string,
): Promise<void> {
  const path = fileURLToPath(new URL(PAGES[name], FOLDER));
  const page = readFileSync(path, 'utf8');
  const [open, close] = [`<!-- ${name} -->`, `<!-- /${name} -->`];
  const [from, to] = [page.indexOf(open), page.indexOf(close)];
  if (from < 0 || to < from) throw new Error(`${path} has no ${open} and ${close}`);
  const changed = `${page.slice(0, from)}${open}\n\n${text}\n\n${page.slice(to)}`;
  writeFileSync(path, await format(changed, { parser: 'markdown' }));
  if (chart !== undefined) writeFileSync(new URL(`${name}.svg`, FOLDER), chart);
}
