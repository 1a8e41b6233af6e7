import { once } from 'node:events';

// A variant of kvctl that loads the code of a node in advance, and runs its command only when it
// receives SIGUSR2. quick-restart.ts uses it to restart a node without the time for loading.
// It exits if its parent dies first.
const parent = process.ppid;
await Promise.all([
  import('../../../cli/program.js'),
  import('../../../cli/monitoring/node-log.js'),
  import('../../../src/node/run-node.js'),
]);
const orphanCheck = setInterval(() => process.ppid === parent || process.exit(1), 500);
const released = once(process, 'SIGUSR2');
console.log(`${process.pid} stands by`);
await released;
clearInterval(orphanCheck);
await import('../../../cli/command-line.js');
