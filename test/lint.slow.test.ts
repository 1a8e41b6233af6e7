import { exec } from 'node:child_process';
import { expect, test } from 'vitest';

// As tests, the linters run beside the others, and do not keep them from running.
test.each(['format', 'lint', 'unused'])(
  'npm run check:%s finds nothing',
  async (check) => {
    const complaint = await new Promise((resolve) => {
      exec(`npm run --silent check:${check}`, (error, stdout) =>
        resolve(error && error.message + stdout),
      );
    });
    expect(complaint).toBeNull();
  },
  300_000,
);
