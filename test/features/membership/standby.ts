import { once } from 'node:events';

// kvctl that loads the code of a node, and runs its command only on SIGUSR2. See quick-restart.ts.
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
