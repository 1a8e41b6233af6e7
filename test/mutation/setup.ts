// Runs before each test file, and notes which mutants each test reaches, and at what cost.
import { writeFileSync } from 'node:fs';
import { beforeEach } from 'vitest';
import { reached } from './switch.js';

declare module 'vitest' {
  interface TaskMeta {
    reached?: string[];
    cpuMs?: number;
  }
}

// Only a signal ends a mutant that loops.
writeFileSync('worker.pid', String(process.pid));

/** What a file runs outside its tests, as in `beforeAll`, may matter to each later test. */
const shared = new Set<string>();

beforeEach(({ task }) => {
  for (const name of reached) shared.add(name);
  const start = process.cpuUsage();
  return () => {
    const { user, system } = process.cpuUsage(start);
    task.meta.cpuMs = (user + system) / 1000;
    task.meta.reached = [...new Set([...shared, ...reached])];
    reached.clear();
  };
});
