import { defineConfig } from 'vitest/config';
import { CountReporter } from './count-reporter.js';

// Tests run compiled, and dist/src and dist/cli are external to vitest: its own transform makes hot
// code ten times slower.
const external = [/\/dist\/(src|cli|cluster)\//];

export default defineConfig({
  test: {
    reporters: ['default', new CountReporter()],
    projects: [
      {
        test: {
          name: 'unit',
          include: ['dist/test/**/*.test.js'],
          exclude: ['dist/test/integration/**', 'dist/test/bench/**', 'dist/test/long/**'],
          isolate: false,
          // By default one core stays idle, which is half of a small machine.
          maxWorkers: '100%',
          sequence: { groupOrder: 1 },
          // Generous, so that only a test that hangs fails, and not one on a slow machine.
          testTimeout: 60_000,
          hookTimeout: 60_000,
          server: { deps: { external } },
        },
      },
      {
        test: {
          name: 'integration',
          include: ['dist/test/integration/**/*.test.js'],
          sequence: { groupOrder: 2 },
          isolate: true,
          // These tests often wait, or run one command at a time. More than two clusters at once
          // would make requests time out on a small machine.
          maxWorkers: 2,
          testTimeout: 60_000,
          hookTimeout: 60_000,
          server: { deps: { external } },
        },
      },
      {
        test: {
          name: 'long',
          include: ['dist/test/long/**/*.test.js'],
          isolate: true,
          fileParallelism: false,
          // Installing and building take minutes.
          testTimeout: 900_000,
          hookTimeout: 900_000,
          server: { deps: { external } },
        },
      },
    ],
  },
});
