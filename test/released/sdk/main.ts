// Usage: node dist/test/released/sdk/main.js ENDPOINTS
import { runUse, USES } from './uses.js';

for (const [name, use] of USES) await runUse(name, use, process.argv[2] ?? '127.0.0.1:7101');
