import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { FIXTURES, LATEST, readReleased } from './releases.js';

/** The recordings that have one fact on each line. */
export const FACT_FILES = ['api.txt', 'surface.txt', 'gateway.txt', 'answers.txt'] as const;

type FactFile = (typeof FACT_FILES)[number];

/** A section of breaks.txt. */
interface Break {
  /** Words of the upgrade checklist's line, or `compatible:` and a reason. */
  readonly heading: string;
  readonly facts: readonly string[];
}

export const BREAKS: readonly Break[] = readFileSync(join(FIXTURES, 'breaks.txt'), 'utf8')
  .split(/^## /m)
  .slice(1)
  .map((section) => {
    const [heading = '', ...facts] = section.split('\n').filter((line) => line !== '');
    return { heading, facts };
  });

export function releasedFacts(file: FactFile): string[] {
  return readReleased(LATEST, file).trimEnd().split('\n');
}

/** Those of the `lost` facts that breaks.txt does not list. */
export function withoutBreaks(lost: readonly string[]): string[] {
  return lost.filter((fact) => !BREAKS.some(({ facts }) => facts.includes(fact)));
}

/** The facts of the latest release that neither `today` nor breaks.txt has. */
export function missingFacts(file: FactFile, today: readonly string[]): string[] {
  const kept = new Set(today);
  return withoutBreaks(releasedFacts(file).filter((fact) => !kept.has(fact)));
}
