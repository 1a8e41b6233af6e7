import type { Program } from './program.js';

/** Findings that depend on the test machine and its load. */
const MACHINE_DEPENDENT = /^(?:loop-blocked|disk-slow|disk-full|inodes-low|memory-low)$/;

/**
 * Returns the findings of a run of `kvctl doctor -o json`. A node's first round trips include the
 * startup time of its peers, so `network-slow` counts only with `checksLatency`.
 */
export async function troublesIn(
  doctor: Program,
  { checksLatency = false } = {},
): Promise<string[]> {
  await doctor.ended;
  if (doctor.stdout === '') throw new Error(doctor.stderr);
  const { findings } = JSON.parse(doctor.stdout) as { findings: { trouble: string }[] };
  return findings
    .filter(({ trouble }) => !MACHINE_DEPENDENT.test(trouble))
    .filter(({ trouble }) => checksLatency || trouble !== 'network-slow')
    .map((each) => JSON.stringify(each));
}
