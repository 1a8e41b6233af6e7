import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { ROOT } from './paths.js';

/** Carries out the steps of one narrative, and notes what follows from them. */
export interface StepRunner {
  readonly events: string[];
  perform(step: string): Promise<void>;
}

/**
 * Runs a narrative: steps stand above a line of dashes, and what follows from them below it. An
 * empty line ends such a block. A line that starts with # is for the reader.
 */
async function retell(text: string, runner: StepRunner): Promise<string> {
  const told: string[] = [];
  for (const block of text.trimEnd().split('\n\n')) {
    const [steps = ''] = block.split('\n----');
    for (const step of steps.split('\n')) {
      if (!step.startsWith('#')) await runner.perform(step);
    }
    told.push([steps, '----', ...runner.events.splice(0)].join('\n'));
  }
  return told.join('\n\n') + '\n';
}

/**
 * Defines a test for each narrative in a folder of `test`. UPDATE_GOLDEN=1 rewrites them;
 * review every line that changes.
 */
export function testNarratives(folder: string, stageOf: (name: string) => StepRunner): void {
  const path = join(ROOT, 'test', folder);
  const names = readdirSync(path).filter((name) => name.endsWith('.txt'));
  test.for(names.sort())('%s is told as it happened', async (name) => {
    const file = join(path, name);
    const written = readFileSync(file, 'utf8');
    const told = await retell(written, stageOf(name));
    if (process.env['UPDATE_GOLDEN'] === '1') writeFileSync(file, told);
    else expect(told).toBe(written);
  });
}
