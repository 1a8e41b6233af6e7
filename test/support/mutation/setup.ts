// Runs before each test file, and notes which mutants each test reaches, and at what cost.
import { beforeEach } from 'vitest';
import { reached, trial } from './switch.js';
import { announceTest } from './worker.js';

declare module 'vitest' {
  interface TaskMeta {
    reached?: string[];
    cpuMs?: number;
  }
}

announceTest('loading');

/** What a file runs outside its tests, as in `beforeAll`, may matter to each later test. */
const shared = new Set<string>();

beforeEach(({ task, skip, onTestFailed }) => {
  // One failure decides. Killing the worker instead can make vitest wait a minute for it to stop.
  if (trial.hasFailed) skip();
  onTestFailed(() => void (trial.hasFailed = 'QUORATE_MUTANT' in process.env));
  announceTest(task.id);
  for (const name of reached) shared.add(name);
  const start = process.cpuUsage();
  return () => {
    const { user, system } = process.cpuUsage(start);
    task.meta.cpuMs = (user + system) / 1000;
    task.meta.reached = [...new Set([...shared, ...reached])];
    reached.clear();
  };
});
