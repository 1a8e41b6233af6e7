import type { Taken } from '../../sim/check/backups.js';
import type { Violation } from '../../sim/check/evidence.js';
import type { Law } from '../../sim/check/laws.js';

/** A key as somebody saw it. An absent one has the version ''. */
export interface Seen {
  readonly key: string;
  readonly version: string;
  readonly token: string | undefined;
}

/** One operation. It writes one token, which no other writes, to all keys in `writes`. */
export interface Step {
  readonly kind: 'commit' | 'linear' | 'plain put' | 'QUORUM' | 'ONE';
  readonly token: string;
  readonly writes: readonly string[];
  readonly call: number;
  /** Infinity if it may take effect at any later time. */
  return: number;
  /** The same in virtual time. */
  returnMs?: number;
  reads: readonly Seen[];
  status: 'ok' | 'refused' | 'unknown';
  version?: string;
  error?: string;
}

export function broken(law: Law, problem: string): Violation {
  return { law, key: '', problem, entries: [] };
}

/** All laws but `no-leftover-intents`, from what clients saw. */
export function checkTransactions(steps: readonly Step[], backups: readonly Taken[]): Violation[] {
  const violations: Violation[] = [];
  const ordered = steps.filter(({ kind }) => kind !== 'QUORUM' && kind !== 'ONE');
  const chosen = ordered.flatMap(({ reads }) => reads);
  // Nobody at all may see a transaction that has not committed.
  const seen = [
    ...steps.flatMap(({ reads }) => reads),
    ...backups.flatMap(({ saved }) =>
      [...saved].map(([key, { version, value }]) => ({ key, version, token: value })),
    ),
  ];
  const effective = ordered.flatMap((step): Step[] => {
    const { kind, token, status } = step;
    if (step.writes.length === 0) return status === 'ok' ? [step] : [];
    const sights = (kind === 'commit' ? seen : chosen).filter((one) => one.token === token);
    const versions = new Set([step, ...sights].flatMap(({ version }) => version ?? []));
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
        violations.push(broken('commits-visible', `${told(read)} came after ${told(commit)}`));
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
            `the backup of ${snapshotMs.toString(16)} lacks ${lacking.join()} of ${told(commit)}`,
          ),
        );
    }
  }
  const cycle = findCycle(effective);
  if (cycle.length > 0)
    violations.push(
      broken('serializable', `each must come after the next: ${cycle.map(told).join('; ')}`),
    );
  return violations;
}

/**
 * Versions tell the order of the writes of each key. So there is one order of all steps exactly if
 * their dependencies and real time form no cycle (Adya 1999).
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

function precedes(a: Step, b: Step): boolean {
  const [atA, atB] = [a.version ?? '', b.version ?? ''];
  return (
    a.return < b.call ||
    (atA < atB && a.writes.some((key) => b.writes.includes(key))) ||
    b.reads.some(({ key, version }) => atA <= version && a.writes.includes(key)) ||
    a.reads.some(({ key, version }) => version < atB && b.writes.includes(key))
  );
}

function told({ kind, token, call, return: end, reads, writes, version }: Step): string {
  const read = reads.map((one) => ` read ${one.key}=${one.token}@${one.version}`).join('');
  return `${kind} ${token} [${call}, ${end}]${read}${writes.length > 0 ? ` wrote ${writes.join()}@${version}` : ''}`;
}
