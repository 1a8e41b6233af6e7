#!/usr/bin/env node
// The entry point of kvctl, Quorate's command-line tool. Most commands run from a prebuilt bundle,
// which starts quickly. The commands listed below load the individual modules instead.
import { runBundle } from './run-bundle.js';

/**
 * Commands that run a server, run for a long time or issue certificates. They run from the
 * individual modules, as the tests do, with the currently installed libraries and with V8 tuned for
 * steady load. Every command works in that mode, so it is harmless if one of these words is
 * actually a key or another argument.
 */
const UNBUNDLED_COMMANDS = new Set([
  'serve',
  'dev',
  'cert',
  'bench',
  'echo-server',
  'import',
  'export',
  'ui',
  'gateway',
]);

// The kernel does not terminate PID 1, as in a container, on a signal that has no handler. Exit
// explicitly, with the usual code of 128 plus the signal's number. If the signal has more than this
// one listener, the command has installed its own handler, which takes over.
if (process.pid === 1) {
  if (hasMissedSigterm()) process.exit(143);
  for (const [signal, code] of Object.entries({ SIGINT: 130, SIGTERM: 143 }))
    process.on(signal, () => {
      if (process.listenerCount(signal) === 1) process.exit(code);
    });
}

// Both branches run the command and exit the process. An error reaches the `catch` only if the code
// cannot be loaded.
try {
  if (process.argv.some((word) => UNBUNDLED_COMMANDS.has(word))) {
    // V8 is tuned first, because loading the other modules causes the first garbage collection.
    (await import('./process/tune-v8.js')).tuneV8();
    // Later imports can use up all file handles, so the code that reports errors is loaded first.
    await import('./output/failure.js');
    // Node.js opens imported files concurrently. Loading `kvctl cluster`, the largest group of
    // commands, on its own lowers the number of file handles that a start needs.
    await import('./commands/cluster/cluster.js');
    await import('./command-line.js');
  } else {
    runBundle(new URL('../bundle/kvctl.js', import.meta.url));
  }
} catch (error) {
  const { formatErrorLines, errorView } = await import('./output/failure.js');
  process.stderr.write(`${formatErrorLines(errorView(error)).join('\n')}\n`);
  process.exit(1);
}

/**
 * Returns whether PID 1 received SIGTERM while Node.js was starting, before this code could handle
 * the signal. (`kvctl serve` starts Node.js twice, so this is likelier there.)
 *
 * At startup, Node.js installs one-time handlers for SIGINT and SIGTERM that raise the signal
 * again. The kernel ignores that second signal for PID 1. The only trace is in the mask of caught
 * signals (`SigCgt`), which then has SIGINT but no longer SIGTERM.
 */
function hasMissedSigterm(): boolean {
  // Signal N is bit N - 1 of the mask. SIGINT is 2, and SIGTERM is 15.
  const [sigint, sigterm] = [1 << 1, 1 << 14];
  try {
    const status = process.getBuiltinModule('node:fs').readFileSync('/proc/self/status', 'latin1');
    const caught = Number.parseInt(/^SigCgt:.*(\w{4})$/m.exec(status)?.[1] ?? '0', 16);
    return (caught & (sigint | sigterm)) === sigint;
  } catch {
    return false;
  }
}
