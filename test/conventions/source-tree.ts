import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseSync, visitorKeys, type Node, type ParseResult } from 'oxc-parser';
import { ROOT } from '../support/paths.js';
import type { Page } from './pages.js';

/**
 * A source file with its syntax tree. Each rule takes such a file, so tests can pass it made-up
 * ones.
 */
export interface SourceFile {
  /** From the top of the repository, with `/`. */
  readonly path: string;
  readonly text: string;
  readonly program: ParseResult['program'];
  /** The parse errors. Rules report them, so that a file cannot pass because it failed to parse. */
  readonly unreadable: readonly string[];
}

/** Built, installed or generated: nobody writes these. */
const NOT_OURS = /^(node_modules|dist|\.git|\.quorate|src\/(core|wire)\/generated)$/;
const SOURCE = /\.[cm]?[jt]sx?$/;

export function parseSource(path: string, text: string): SourceFile {
  // Some rules need only the text.
  let parsed: ParseResult | undefined;
  const parse = (): ParseResult => (parsed ??= parseSync(path, text));
  return {
    path,
    text,
    get program() {
      return parse().program;
    },
    get unreadable() {
      return parse().errors.map((error) => `${path}: ${error.message}`);
    },
  };
}

/** Every file under `folder`, in order. */
export function listFiles(folder: string): string[] {
  return readdirSync(join(ROOT, folder), { withFileTypes: true })
    .map((entry) => ({ path: `${folder}/${entry.name}`, isFolder: entry.isDirectory() }))
    .filter(({ path }) => !NOT_OURS.test(path))
    .flatMap(({ path, isFolder }) => (isFolder ? listFiles(path) : [path]))
    .sort();
}

export function readSources(folder: string): SourceFile[] {
  return listFiles(folder)
    .filter((path) => SOURCE.test(path))
    .map((path) => parseSource(path, readFileSync(join(ROOT, path), 'utf8')));
}

/** Reads the Markdown pages among the files. */
export function readPages(files: readonly string[]): Page[] {
  return files
    .filter((path) => path.endsWith('.md'))
    .map((path) => ({ path, text: readFileSync(join(ROOT, path), 'utf8') }));
}

export type Visit = (node: Node, parent: Node | undefined) => void;

/** Visits every node of the syntax tree, parents first. */
export function walk(program: Node, visit: Visit): void {
  const step = (node: Node, parent: Node | undefined): void => {
    visit(node, parent);
    const keys = visitorKeys[node.type];
    if (keys === undefined) throw new Error(`The parser does not know its own ${node.type}.`);
    for (const key of keys) {
      const child = (node as unknown as Record<string, Node | (Node | null)[] | null>)[key];
      for (const each of Array.isArray(child) ? child : [child]) {
        if (each !== null && each !== undefined) step(each, node);
      }
    }
  };
  step(program, undefined);
}

/** Returns `path:line`, for the message of a violation. */
export function place(file: SourceFile, node: Node): string {
  return `${file.path}:${file.text.slice(0, node.start).split('\n').length}`;
}
