import { posix } from 'node:path';

/** A page of the manual, or the README.md of a folder. */
export interface Page {
  /** From the top of the repository, with `/`. */
  readonly path: string;
  readonly text: string;
}

const LINK = /\]\(([^)\s]+)\)/g;
const TABLE = /((?:^\|.*\n)+)/gm;
const FILE_NAME = /`([\w./-]+\.(?:ts|cjs|md|proto))`/g;

/** Links to files or headings that do not exist. Links to other sites are not followed. */
export function linkViolations(pages: readonly Page[], files: readonly string[]): string[] {
  const present = new Set(files);
  const headings = new Map(pages.map(({ path, text }) => [path, anchorsOf(text)]));
  return pages.flatMap(({ path, text }) =>
    matches(text, LINK)
      .filter((target) => !/^https?:/.test(target))
      .filter((target) => {
        const [file = '', anchor] = target.split('#');
        const to = file === '' ? path : posix.join(posix.dirname(path), file);
        return !present.has(to) || (anchor !== undefined && !headings.get(to)?.has(anchor));
      })
      .map((target) => `${path}: links to ${target}, which does not exist`),
  );
}

/** Files that a page names and that are nowhere in the repository. */
export function fileNameViolations(pages: readonly Page[], files: readonly string[]): string[] {
  const isPresent = (name: string): boolean =>
    files.some((file) => file === name || file.endsWith(`/${name}`));
  return pages.flatMap(({ path, text }) =>
    matches(text, FILE_NAME)
      .filter((name) => !isPresent(name.replace(/^(?:\.\.?\/)+/, '')))
      .map((name) => `${path}: names ${name}, which does not exist`),
  );
}

/** Rows of tables that have more or fewer cells than their header, and so shift or lose text. */
export function tableViolations(pages: readonly Page[]): string[] {
  return pages.flatMap(({ path, text }) =>
    matches(text, TABLE).flatMap((table) => {
      const rows = table.trimEnd().split('\n');
      return rows
        .filter((row) => countCells(row) !== countCells(rows[0]))
        .map((row) => `${path}: ${row} does not match its header`);
    }),
  );
}

function countCells(row = ''): number {
  return row.split(/(?<!\\)\|/).length - 2;
}

/** The first capture group of each match outside code blocks. */
function matches(text: string, pattern: RegExp): string[] {
  return [...withoutCode(text).matchAll(pattern)].map(([, found = '']) => found);
}

function withoutCode(text: string): string {
  return text.replaceAll(/^```.*?^```$/gms, '');
}

/** The anchors that GitHub gives to the headings of a page. */
function anchorsOf(text: string): ReadonlySet<string> {
  const headings = matches(text, /^#+ (.*)$/gm);
  return new Set(
    headings.map((heading) =>
      heading
        .toLowerCase()
        .replaceAll(/[^\w\- ]/g, '')
        .replaceAll(' ', '-'),
    ),
  );
}
