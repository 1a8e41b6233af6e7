// Runs the SDK of one build for cpu-time.ts. Each message asks for a number of operations.

import type * as Sdk from '../../../src/index.js';
import { loadModule } from '../../released/releases.js';
import type { ClientTask } from './cpu-time.js';
import { openRow } from './rows.js';

const { checkout, name, size, endpoints } = JSON.parse(process.argv[2] ?? '') as ClientTask;
const run = await openRow(
  name,
  size,
  await loadModule<typeof Sdk>(checkout, 'src/index.js'),
  endpoints,
);
process.on('message', (count: number) => void run(count).then(() => process.send?.('done')));
process.on('disconnect', () => process.exit());
process.send?.('ready');
