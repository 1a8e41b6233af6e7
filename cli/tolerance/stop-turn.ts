import type { NodeStatusReport, StopIntent } from '../../src/wire/messages/reports.js';
import type { Look, SeenMember } from '../observe/look.js';
import { reaches } from '../observe/peers.js';
import {
  checkStop,
  safeBecause,
  type Exclusion,
  type StopCheck,
  type Wanted,
} from './stop-check.js';

/** How long clients and watches get to reconnect to a restarted node before the next one stops. */
const RECONNECT_MS = 10_000;

export interface StopTurn {
  /** A yes is final only if the node had announced `stopping` before the statuses were read. */
  readonly check: StopCheck;
  /** What the node announces next. */
  readonly intent: StopIntent;
}

/**
 * Decides whether it is this node's turn to stop. Nodes that have announced `stopping` count as
 * down. If two announcements conflict, the node with the higher id goes back to `waiting`.
 */
export function decideTurn(look: Look, id: string, wanted: Wanted): StopTurn {
  if (look.nodes.every((node) => node.id === id || isDownOrLeaving(node, look)))
    return {
      check: safeBecause('no other member is staying up, so the whole cluster will be down'),
      intent: 'stopping',
    };

  const rivals = look.nodes.filter((node) => node.id !== id && intentOf(node) === 'stopping');
  const ahead = rivals.filter((node) => node.id < id);
  const hasPriority = checkStop(look, [id], wanted, excluding(ahead)).answer === 'yes';
  return {
    check: checkStop(look, [id], wanted, excluding(rivals)),
    intent: hasPriority ? 'stopping' : 'waiting',
  };
}

/**
 * Whether the cluster already works without this node. During a membership change, a node that is
 * copying some partitions still serves others.
 */
export function isOutOfService({ state, memberChange }: NodeStatusReport): boolean {
  if (state === 'waiting' || state === 'refilling') return !memberChange?.change;
  return state === 'removed' || state === 'stopping';
}

function isDownOrLeaving(node: SeenMember, { nodes }: Look): boolean {
  // A node that only kvctl cannot reach is still up.
  if (node.report === undefined) return !nodes.some((other) => reaches(other, node.id));
  return node.report.state === 'stopping' || intentOf(node) !== 'none';
}

function intentOf({ report }: SeenMember): StopIntent {
  return report?.conditions?.stopIntent || 'none';
}

function excluding(stopping: readonly SeenMember[]): Exclusion {
  return (node) => {
    if (stopping.includes(node)) return 'is about to stop';
    return node.report && node.report.uptimeMs < RECONNECT_MS ? 'has only just started' : undefined;
  };
}
