import { readdirSync } from 'node:fs';
import { join, sep } from 'node:path';
import { ROOT } from '../paths.js';

/** A part of the product that is mutated, and the tests that must notice, as source paths. */
interface Area {
  readonly code: readonly RegExp[];
  /** Slow and virtual test files are left out, because they take too long. */
  readonly tests: readonly RegExp[];
}

export const AREAS: Readonly<Record<string, Area>> = {
  requests: {
    code: [
      /^src\/core\/(quorums|paxos|clocks|records)\//,
      /^src\/coordinator\/(paxos\/|reads\/read-|writes\/|plain-operation|responses)/,
      /^src\/(replica\/commit|replica\/stages|replica\/hints|maintenance\/hints)\//,
      /^src\/client\/requests\/(operation|next-version)\./,
    ],
    tests: [
      /^test\/unit\/(core|coordinator|replica|maintenance|client)\//,
      /^test\/features\/(transactions|stages)\//,
    ],
  },
  transactions: {
    code: [
      /^src\/(core|coordinator)\/transactions\//,
      /^src\/client\/transactions\/(?!atomic|coalescing|updates)/,
    ],
    tests: [
      /^test\/features\/(transactions\/|apps\/wrong-clock)/,
      /^test\/unit\/(coordinator\/round-intents|client\/(plain-use|unknown-options))/,
      /^test\/released\/intents/,
    ],
  },
  'anti-entropy': {
    code: [/^src\/maintenance\/anti-entropy\//],
    tests: [
      /^test\/unit\/maintenance\/(anti-entropy|dialogue|exchange|golden|horizon|key-difference|rebuild|verify)/,
    ],
  },
  tombstones: {
    code: [/^src\/(maintenance|replica)\/tombstones\//, /^src\/replica\/store\/horizon-table/],
    tests: [
      /^test\/unit\/(maintenance|replica)\/(cautious-clock|expir(ed|y)|golden|horizon|reclaim|sweep)/,
    ],
  },
  membership: {
    code: [/^src\/(core|maintenance)\/members\//],
    tests: [/^test\/features\/membership\//, /^test\/unit\/maintenance\/address-/],
  },
  restore: {
    code: [/^cli\/commands\/backup\/(restore-(run|job|consumers)|chain|key-merge|selection)\./],
    tests: [/^test\/features\/backup\/(cluster|files|restore)/],
  },
};

export function codeOf(area: Area): string[] {
  return findFiles(area.code, /\.ts$/);
}

export function testsOf(area: Area): string[] {
  return findFiles(area.tests, /(?<!\.slow|\.virtual)\.test\.ts$/);
}

/** Throws if a pattern matches nothing, so that a moved folder is not silently skipped. */
function findFiles(patterns: readonly RegExp[], ending: RegExp): string[] {
  const files = ['src', 'cli', 'test'].flatMap((folder) =>
    readdirSync(join(ROOT, folder), { recursive: true, encoding: 'utf8' }).map(
      (path) => `${folder}/${path.replaceAll(sep, '/')}`,
    ),
  );
  return patterns.flatMap((pattern) => {
    const found = files.filter((path) => ending.test(path) && pattern.test(path));
    if (found.length === 0) throw new Error(`No file matches ${pattern}: update areas.ts.`);
    return found;
  });
}
