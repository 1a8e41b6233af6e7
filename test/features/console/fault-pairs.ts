// The console's faults, and a comparison of what the console claims with what requests really do.
// The same comparison runs on simulated nodes, and on real ones in a browser.

import type { Fault } from '../../../cli/ui/api.js';
import type { ToleranceRow } from '../../../cli/admin/view-types.js';
import { joinNames } from '../../../cli/output/format.js';
import { isLocal, type Consistency } from '../../../src/core/quorums/consistency.js';

export type NodeFault = Extract<Fault, { node: string }>;
type FaultKind = { kind: 'kill' | 'pause' | 'cut' } | { kind: 'delay' | 'skew'; ms: number };

export const NODES = ['n1', 'n2', 'n3'];
const LEVELS = ['ONE', 'QUORUM', 'LINEARIZABLE', 'ALL', 'LOCAL_ONE', 'LOCAL_QUORUM'] as const;

/** Every kind of fault, with the amounts on either side of those at which requests fail. */
const FAULT_KINDS: readonly FaultKind[] = [
  { kind: 'kill' },
  { kind: 'pause' },
  { kind: 'cut' },
  { kind: 'delay', ms: 200 },
  { kind: 'delay', ms: 1_000 },
  { kind: 'skew', ms: 2_000 },
  { kind: 'skew', ms: -2_000 },
  { kind: 'skew', ms: 300 },
];

const halts = ({ kind }: FaultKind) => kind === 'kill' || kind === 'pause';

/** Returns each pair on two nodes, and on one node if the second fault can follow the first. */
export function listFaultPairs(isOrdered: boolean): [NodeFault, NodeFault][] {
  return FAULT_KINDS.flatMap((second, index) =>
    FAULT_KINDS.slice(isOrdered ? 0 : index).flatMap((first) =>
      ['n3', ...(halts(first) || first.kind === second.kind ? [] : ['n1'])].map(
        (node): [NodeFault, NodeFault] => [
          { ...first, node: 'n1' },
          { ...second, node },
        ],
      ),
    ),
  );
}

export function nameFaults(faults: readonly NodeFault[]): string {
  return faults.map((fault) => Object.values(fault).join(' ')).join(', then ');
}

/**
 * Sends a get or a put through a node, and resolves with whether it succeeded. A put must succeed
 * both with the node's timestamp and with that of an SDK that reaches all running nodes.
 */
export type Attempt = (
  operation: 'get' | 'put',
  level: Consistency,
  via: string,
) => Promise<boolean>;

/** What can be said of three nodes that all hold every key. */
interface Account {
  readonly verdict: string;
  /** For each level, `0 %`, or `100 %` followed by the nodes through which it fails. */
  readonly levels: Record<string, string>;
}

/** The name of a level in an account. Each node is alone in its zone: n1 in z1, and so on. */
const nameLevel = (level: Consistency, id: string) =>
  isLocal(level) ? `${level} ${id.replace('n', 'z')}` : level;

/** Reduces the console's headline and table to the claims that requests can check. */
export function readClaims(verdict: string, rows: readonly ToleranceRow[]): Account {
  const levels = rows.flatMap(({ level: names, zones, now, exceptThrough }) =>
    (names.split(', ') as Consistency[]).flatMap((level) => {
      // A LOCAL level is tried only through the one node of its zone.
      const claim = isLocal(level) && exceptThrough ? '0 %' : `${now} ${exceptThrough}`.trim();
      return zones.split(/, | and /).map((zone) => [nameLevel(level, zone), claim] as const);
    }),
  );
  return { verdict: verdict.replace(/[,:] [^.]*\./, '.'), levels: Object.fromEntries(levels) };
}

/** Sends requests at every level through every running node, and describes what happened. */
export async function observeRequests(running: readonly string[], attempt: Attempt) {
  const listWorking = async (operation: 'get' | 'put', level: Consistency) => {
    const results = await Promise.all(running.map((id) => attempt(operation, level, id)));
    return running.filter((_, index) => results[index]);
  };
  const results = await Promise.all(
    LEVELS.map(async (level) => {
      const [reads, puts] = await Promise.all([
        listWorking('get', level),
        listWorking('put', level),
      ]);
      return { level, reads, both: puts.filter((id) => reads.includes(id)) };
    }),
  );
  const levels: Record<string, string> = {};
  let verdict = '';
  for (const { level, reads, both } of results) {
    const failing = running.filter((id) => !both.includes(id));
    if (isLocal(level)) {
      for (const id of NODES) levels[nameLevel(level, id)] = both.includes(id) ? '100 %' : '0 %';
    } else levels[level] = both.length > 0 ? `100 % ${joinNames(failing)}`.trim() : '0 %';
    if (level === 'QUORUM') verdict = describeQuorum(reads, both, failing);
  }
  return { verdict, levels } satisfies Account;
}

function describeQuorum(reads: string[], both: string[], failing: string[]): string {
  if (both.length === 0)
    return reads.length > 0 ? 'Writes at QUORUM stall or fail.' : 'Requests at QUORUM fail.';
  const exceptions = Object.entries({
    Requests: failing.filter((id) => !reads.includes(id)),
    Writes: failing.filter((id) => reads.includes(id)),
  }).flatMap(([what, ids]) => (ids.length > 0 ? `${what} through ${joinNames(ids)} fail.` : []));
  return ['Requests at QUORUM work.', ...exceptions].join(' ');
}
