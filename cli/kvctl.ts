#!/usr/bin/env node
import { runBundle } from './run-bundle.js';

/**
 * Commands that serve, work for long or issue certificates. They run from the single modules, as the
 * tests do, with the libraries that are installed now, and with V8 tuned for steady load. Every
 * command works that way, so it does no harm if one of these words is only a key.
 */
const LONG = new Set(['serve', 'dev', 'cert', 'bench', 'echo-server', 'import', 'export', 'ui']);

// The kernel does not end process 1, as in a container, by a signal that has no handler.
if (process.pid === 1) {
  for (const [signal, code] of Object.entries({ SIGINT: 130, SIGTERM: 143 }))
    process.on(signal, () => process.listenerCount(signal) === 1 && process.exit(code));
}

// Either way runs the command and ends the process. We get an error only if it cannot be loaded.
try {
  if (process.argv.some((word) => LONG.has(word))) {
    // V8 is tuned first, because loading the other modules causes the first garbage collection.
    (await import('./tune-v8.js')).tuneV8();
    // The next import can use up all file handles, so the code that reports errors is loaded first.
    await import('./output/failure.js');
    await import('./command-line.js');
  } else {
    runBundle(new URL('../bundle/kvctl.js', import.meta.url));
  }
} catch (error) {
  const { errorLines, errorView } = await import('./output/failure.js');
  process.stderr.write(`${errorLines(errorView(error)).join('\n')}\n`);
  process.exit(1);
}
