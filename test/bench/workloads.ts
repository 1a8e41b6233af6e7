// What realistic workloads cost one node, beside earlier commits. tools.md has the method.
// Progress goes to standard error, the table to standard output.

import { Option } from 'commander';
import { benchCommand } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { Processes } from './speed/processes.js';
import { compareWorkloads, type Comparison } from './workloads/compare.js';
import { STORES, WORKLOADS } from './workloads/definitions.js';

const flags = benchCommand('workloads', 'Finds regressions in CPU time and disk writes.')
  .option('--beside <commits...>', 'the builds to compare this one with', [])
  .addOption(new Option('--stores <names...>', 'only these stores').choices(Object.keys(STORES)))
  .addOption(
    new Option('--rows <names...>', 'only these workloads').choices(
      WORKLOADS.map(({ name }) => name),
    ),
  )
  .parse()
  .opts<Comparison & { folder: string }>();

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.once(signal, () => process.exit(1));
const processes = new Processes(flags.folder);
console.log(`${machineText(processes.folder)}\n`);
console.log(await Promise.race([compareWorkloads(processes, flags), processes.broken]));
