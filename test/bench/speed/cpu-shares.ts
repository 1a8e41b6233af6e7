import { mkdtempSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

const ROOT = '/sys/fs/cgroup';
/** A process runs until it has used its share of this time, and then waits for the next period. */
const PERIOD_US = 100_000;

/** Holds each process to `share` of a core while `work` runs, in a control group of its own. */
export async function withCpuShares<T>(
  pids: readonly number[],
  share: number,
  work: () => Promise<T>,
): Promise<T> {
  const { home, parent, limits } = layoutFor(Math.round(share * PERIOD_US));
  const groups: string[] = [];
  const release = (): void => {
    for (const group of groups.splice(0)) remove(group, home);
  };
  // Before the processes are killed: a group cannot be removed while one is dying in it.
  process.prependListener('exit', release);
  try {
    for (const pid of pids) {
      const group = mkdtempSync(join(parent, 'quorate-bench-'));
      groups.push(group);
      for (const [file, value] of Object.entries({ ...limits, 'cgroup.procs': pid }))
        writeFileSync(join(group, file), `${value}`);
    }
    return await work();
  } finally {
    process.off('exit', release);
    release();
  }
}

/** The group of this process, where new groups are made, and their files, in version 1 or 2. */
function layoutFor(quotaUs: number): { home: string; parent: string; limits: object } {
  const groups = readFileSync('/proc/self/cgroup', 'utf8');
  const own = /^\d+:(?:\w+,)*cpu(?:,\w+)*:(.*)$/m.exec(groups)?.[1];
  if (own === undefined) {
    // In version 2, a group that has processes cannot limit groups below it.
    const home = join(ROOT, /^0::(.*)$/m.exec(groups)?.[1] ?? '');
    return { home, parent: ROOT, limits: { 'cpu.max': `${quotaUs} ${PERIOD_US}` } };
  }
  const home = join(ROOT, 'cpu', own);
  const limits = { 'cpu.cfs_period_us': PERIOD_US, 'cpu.cfs_quota_us': quotaUs };
  return { home, parent: home, limits };
}

function remove(group: string, home: string): void {
  const pid = readFileSync(join(group, 'cgroup.procs'), 'utf8');
  if (pid !== '') writeFileSync(join(home, 'cgroup.procs'), pid);
  rmdirSync(group);
}
