import { isatty } from 'node:tty';

/**
 * Ignores the signals that log rotation and operators often send to servers, and reports each to
 * `onIgnored`. By default, SIGHUP and SIGUSR2 would end Node.js, and SIGUSR1 would open a debugger.
 * The process still ends when its terminal is closed.
 */
export function ignoreServerSignals(onIgnored: (signal: NodeJS.Signals) => void): void {
  // Which of standard input (0) and standard error (2) are terminals at startup.
  const terminalFds = [0, 2].filter((fd) => isatty(fd));
  process.on('SIGHUP', (signal) => {
    // If a descriptor has stopped being a terminal, the signal means that the terminal was closed.
    if (terminalFds.every((fd) => isatty(fd))) return onIgnored(signal);
    // Node.js cannot exit normally without its terminal, so SIGHUP must terminate the process.
    process.removeAllListeners(signal);
    process.kill(process.pid, signal);
  });
  process.on('SIGUSR1', onIgnored).on('SIGUSR2', onIgnored);
}
