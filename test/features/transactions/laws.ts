// Checks a recorded history of transactions, reads and writes against these *laws*:
//
// - `atomic-commit`: an operation takes effect at most once, and never after it was refused.
// - `commits-visible`: a QUORUM read sees every commit that was acknowledged before the read began.
// - `atomic-backup`: a backup has all keys of each commit that it should or partly does contain.
// - `serializable`: the operations have a serial order that agrees with real time.

import type { Taken } from '../../sim/check/backups.js';
import type { Violation } from '../../sim/check/evidence.js';
import type { Law } from '../../sim/check/laws.js';

/** A key as a read saw it. An absent key has the version ''. */
export interface Seen {
  readonly key: string;
  readonly version: string;
  readonly token: string | undefined;
}

/** One operation of a client. It writes its `token`, which is unique, to all keys in `writes`. */
export interface Step {
  /** `linear` is a LINEARIZABLE get or put, or a `kv.snapshot`. `QUORUM` and `ONE` are gets. */
  readonly kind: 'commit' | 'linear' | 'plain put' | 'QUORUM' | 'ONE';
  readonly token: string;
  readonly writes: readonly string[];
  /** When the operation began, on a counter that orders all calls and returns. */
  readonly call: number;
  /** When it returned, on the same counter. Infinity if it may take effect at any later time. */
  return: number;
  /** When it returned, in virtual milliseconds. */
  returnMs?: number;
  reads: readonly Seen[];
  status: 'ok' | 'refused' | 'unknown';
  version?: string;
  error?: string;
}

export function broken(law: Law, problem: string): Violation {
  return { law, key: '', problem, entries: [] };
}

/** Returns the violations of the laws above. */
export function checkTransactions(steps: readonly Step[], backups: readonly Taken[]): Violation[] {
  const violations: Violation[] = [];
  const mustBeOrdered = steps.filter(({ kind }) => kind !== 'QUORUM' && kind !== 'ONE');
  const seenByOrderedReads = mustBeOrdered.flatMap(({ reads }) => reads);
  // A transaction that has not committed must be invisible even to plain reads and backups.
  const seenByAnyone = [
    ...steps.flatMap(({ reads }) => reads),
    ...backups.flatMap(({ saved }) =>
      [...saved].map(([key, { version, value }]) => ({ key, version, token: value })),
    ),
  ];
  // The operations that are known to have taken effect, each with the version that it wrote.
  const effective = mustBeOrdered.flatMap((step): Step[] => {
    const { kind, token, status } = step;
    if (step.writes.length === 0) return status === 'ok' ? [step] : [];
    const sightings = (kind === 'commit' ? seenByAnyone : seenByOrderedReads).filter(
      (one) => one.token === token,
    );
    const versions = new Set([step, ...sightings].flatMap(({ version }) => version ?? []));
    if (versions.size > (status === 'refused' ? 0 : 1)) {
      violations.push(
        broken(
          'atomic-commit',
          `${token} was ${status}, and took effect at ${[...versions].join(' and ')}`,
        ),
      );
    }
    return [...versions].map((version) => ({ ...step, version }));
  });
  for (const commit of effective.filter(({ kind }) => kind === 'commit')) {
    const { token, writes, version = '' } = commit;
    for (const read of steps.filter(
      ({ kind, call }) => kind === 'QUORUM' && call > commit.return,
    )) {
      if (read.reads.some((one) => writes.includes(one.key) && one.version < version)) {
        violations.push(
          broken('commits-visible', `${describeStep(read)} came after ${describeStep(commit)}`),
        );
      }
    }
    for (const { saved, snapshotMs } of backups) {
      const isDue =
        Number.parseInt(version, 16) <= snapshotMs ||
        writes.some((key) => saved.get(key)?.value === token);
      const lacking = writes.filter((key) => (saved.get(key)?.version ?? '') < version);
      if (isDue && lacking.length > 0)
        violations.push(
          broken(
            'atomic-backup',
            `the backup of ${snapshotMs.toString(16)} lacks ${lacking.join()} of ${describeStep(commit)}`,
          ),
        );
    }
  }
  const cycle = findCycle(effective);
  if (cycle.length > 0)
    violations.push(
      broken(
        'serializable',
        `each must come after the next: ${cycle.map(describeStep).join('; ')}`,
      ),
    );
  return violations;
}

/**
 * Returns a cycle of dependencies, or an empty array. Versions give the order of each key's writes.
 * So the steps have a serial order exactly if their dependencies and real time form no cycle (Adya
 * 1999).
 */
function findCycle(steps: readonly Step[]): Step[] {
  const done = new Set<Step>();
  const path: Step[] = [];
  const visit = (step: Step): Step[] => {
    if (path.includes(step)) return path.slice(path.indexOf(step));
    path.push(step);
    for (const other of steps) {
      const cycle = other !== step && !done.has(other) && precedes(other, step) ? visit(other) : [];
      if (cycle.length > 0) return cycle;
    }
    path.pop();
    done.add(step);
    return [];
  };
  return steps.reduce<Step[]>((cycle, step) => (cycle.length > 0 ? cycle : visit(step)), []);
}

/**
 * Whether `a` must come before `b`: it returned before `b` began, `b` overwrote it, `b` read its
 * write or a later one, or `a` read a value that `b` replaced.
 */
function precedes(a: Step, b: Step): boolean {
  const [atA, atB] = [a.version ?? '', b.version ?? ''];
  return (
    a.return < b.call ||
    (atA < atB && a.writes.some((key) => b.writes.includes(key))) ||
    b.reads.some(({ key, version }) => atA <= version && a.writes.includes(key)) ||
    a.reads.some(({ key, version }) => version < atB && b.writes.includes(key))
  );
}

function describeStep({ kind, token, call, return: end, reads, writes, version }: Step): string {
  const read = reads.map((one) => ` read ${one.key}=${one.token}@${one.version}`).join('');
  return `${kind} ${token} [${call}, ${end}]${read}${writes.length > 0 ? ` wrote ${writes.join()}@${version}` : ''}`;
}
