// Defines `Finding`, a problem that `kvctl doctor` reports, and computes the verdict: the
// one-sentence summary of the cluster's health at the top of `doctor`, `top` and the web console.

import { FULL_DISK } from '../../src/io/observations.js';
import { idsOf } from '../../src/core/members/member-list.js';
import { majority } from '../../src/core/quorums/consistency.js';
import { replicaSets, running, type Look, type Running, type SeenMember } from './look.js';
import { hears, reaches } from './peers.js';

/**
 * A disk commit counts as hung after this time, by which writes with the default timeout have
 * failed.
 */
const HUNG_MS = 5_000;

/** A problem, with advice. The field names are part of the JSON output. */
export interface Finding {
  /** A stable code for the kind of problem, such as `disk-full`, for scripts. */
  readonly trouble: string;
  /** Empty if the finding is about the layout of the whole cluster. */
  readonly node: string;
  /** Whether something is failing now. Otherwise the finding is a warning. */
  readonly fails?: boolean;
  /** Describes the problem to the operator. */
  readonly sentence: string;
  readonly advice: string;
  /** The node whose failure explains this finding. */
  readonly because?: string | undefined;
}

/**
 * Whether a disk commit hangs, not counting pauses of the process. Such a node still reports
 * `serving`.
 */
export function diskHangs({ load }: Running['report']): boolean {
  return load !== undefined && load.disk.committingMs > HUNG_MS + load.loop.worstMs;
}

/** Returns the ids of the members that are currently in contact with member `id`. */
export function witnessesOf(look: Look, id: string): string[] {
  return idsOf(running(look).filter((node) => hears(node, id)));
}

/**
 * Describes whether QUORUM requests work for the worst-off partition, and whether they would after
 * one more failure.
 */
export function verdictOf(look: Look): string {
  const serves = ({ id, report }: SeenMember): boolean =>
    report
      ? ['serving', 'quarantined'].includes(report.state) && !diskHangs(report)
      : witnessesOf(look, id).length > 0;
  const serving = new Set(idsOf(look.nodes.filter(serves)));
  const groups = replicaSets(look);
  // Counts the most serving replicas of a partition that any single coordinator can reach.
  const mostOf = (ids: string[]): number => {
    const usable = ids.filter((id) => serving.has(id));
    let most = 0;
    for (const node of look.nodes) {
      if (node.report === undefined || most === usable.length) continue;
      most = Math.max(most, usable.filter((id) => id === node.id || reaches(node, id)).length);
    }
    return most;
  };
  const fewest = Math.min(...groups.map(mostOf));
  const replicas = groups[0]?.length ?? 0;
  const count = `${fewest} of ${replicas} replicas ${fewest === 1 ? 'serves' : 'serve'}`;
  const isFull = running(look).some(({ report }) => report.reason === FULL_DISK);
  if (fewest < majority(replicas) && isFull)
    return `Puts at QUORUM fail: ${fewest} of ${replicas} replicas take new data. Full ones still serve reads and deletes.`;
  if (fewest < majority(replicas)) return `Requests at QUORUM fail: ${count}.`;
  if (running(look).some(({ report }) => report.repair.corruptKeys > 0))
    return `Requests at QUORUM work, but may fail for keys with damaged records: ${count}.`;
  const then = fewest > majority(replicas) ? 'also' : 'but not';
  return `Requests at QUORUM work, ${then} after one more failure: ${count}.`;
}
