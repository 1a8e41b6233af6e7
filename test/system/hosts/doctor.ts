import type { Program } from './program.js';

/** These depend on the machine, and on how busy it is. */
const OF_THE_MACHINE = /^(?:loop-blocked|disk-slow|disk-full|inodes-low|memory-low)$/;

/**
 * What a run of `kvctl doctor -o json` finds. The first round trips of a node include the time that
 * its peers need to start, so they count only with `checksLatency`.
 */
export async function troublesIn(
  doctor: Program,
  { checksLatency = false } = {},
): Promise<string[]> {
  await doctor.ended;
  if (doctor.stdout === '') throw new Error(doctor.stderr);
  const { findings } = JSON.parse(doctor.stdout) as { findings: { trouble: string }[] };
  return findings
    .filter(({ trouble }) => !OF_THE_MACHINE.test(trouble))
    .filter(({ trouble }) => checksLatency || trouble !== 'network-slow')
    .map((each) => JSON.stringify(each));
}
