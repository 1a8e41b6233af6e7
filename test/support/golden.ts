import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { ROOT } from './paths.js';

/** Carries out the steps of one narrative, and records the events that they cause. */
export interface StepRunner {
  readonly events: string[];
  perform(step: string): Promise<void>;
}

/**
 * Runs a narrative, and returns its text with the actual events. Each block has steps, a line of
 * dashes, and the events, and ends with an empty line. A line that starts with # is a comment.
 */
async function runNarrative(text: string, runner: StepRunner): Promise<string> {
  const actual: string[] = [];
  for (const block of text.trimEnd().split('\n\n')) {
    const [steps = ''] = block.split('\n----');
    for (const step of steps.split('\n')) {
      if (!step.startsWith('#')) await runner.perform(step);
    }
    actual.push([steps, '----', ...runner.events.splice(0)].join('\n'));
  }
  return actual.join('\n\n') + '\n';
}

/**
 * Defines a test for each narrative in a folder of `test`. UPDATE_GOLDEN=1 rewrites them;
 * review every line that changes.
 */
export function testNarratives(folder: string, createRunner: (name: string) => StepRunner): void {
  const path = join(ROOT, 'test', folder);
  const names = readdirSync(path).filter((name) => name.endsWith('.txt'));
  test.for(names.sort())('the steps of %s produce the recorded events', async (name) => {
    const file = join(path, name);
    const written = readFileSync(file, 'utf8');
    const actual = await runNarrative(written, createRunner(name));
    if (process.env['UPDATE_GOLDEN'] === '1') writeFileSync(file, actual);
    else expect(actual).toBe(written);
  });
}
