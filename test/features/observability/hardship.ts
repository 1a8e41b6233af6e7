// Loaded into the process of a node with `--import`. At SIGUSR2 an hour passes on both of its
// clocks, and SIGWINCH fills its heap.
import { getHeapStatistics } from 'node:v8';

let aheadMs = 0;
for (const clock of [Date, performance]) {
  const now = clock.now.bind(clock);
  clock.now = () => now() + aheadMs;
}
process.on('SIGUSR2', () => void (aheadMs += 3_600_000));

const ballast: number[][] = [];
process.on('SIGWINCH', () => {
  const block = Array.from({ length: 2 ** 17 }, () => 0.5);
  const limit = getHeapStatistics().heap_size_limit;
  while (getHeapStatistics().used_heap_size < 0.93 * limit) ballast.push(block.slice());
});
