import { parseArgs } from 'node:util';
import {
  KINDS,
  p99sOf,
  SILENCES,
  SLOWDOWNS,
  timeRequests,
  type Fault,
  type Kind,
  type Timed,
} from './pauses.js';

// Prints the longest request of each kind under each fault, in virtual milliseconds.

const { values } = parseArgs({
  options: {
    kind: { type: 'string', multiple: true, default: Object.keys(KINDS) },
    fault: { type: 'string', multiple: true, default: Object.keys({ ...SILENCES, ...SLOWDOWNS }) },
    seeds: { type: 'string', default: '1' },
    seconds: { type: 'string', default: '2' },
  },
});

for (const fault of values.fault as Fault[]) {
  console.log(`one node is ${fault}`);
  for (const kind of values.kind as Kind[]) {
    const timed: Timed[] = [];
    for (let seed = 1; seed <= Number(values.seeds); seed++) {
      for (const node of [0, 1, 2])
        timed.push(
          ...(await timeRequests({
            kind,
            fault,
            node,
            seed,
            faultMs: Number(values.seconds) * 1_000,
          })),
        );
    }
    const longestMs = Math.round(Math.max(...timed.map(({ tookMs }) => tookMs)));
    const failed = timed.filter(({ error }) => error !== undefined);
    const { healthyMs, faultyMs } = p99sOf(timed);
    const isBroken =
      fault in SLOWDOWNS ? faultyMs > 2 * healthyMs : longestMs > KINDS[kind].boundMs;
    console.log(
      `  ${kind.padEnd(17)} longest ${String(longestMs).padStart(5)}, p99 ${healthyMs.toFixed(1)} -> ${faultyMs.toFixed(1)}` +
        (isBroken ? '  TOO LONG' : '') +
        (failed.length > 0 ? `  ${failed.length} FAILED: ${String(failed[0]?.error)}` : ''),
    );
  }
}
