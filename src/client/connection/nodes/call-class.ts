import type { Consistency } from '../../../core/quorums/consistency.js';
import type { CallKind } from '../../../io/messages/link.js';

/**
 * The categories in which the SDK tracks a node's response times, to detect when the node has
 * stopped responding. They are tracked separately because some take much longer than others, and
 * because a node may serve only some: without its peers, it still responds at consistency ONE.
 *
 * - 'one': requests at ONE or LOCAL_ONE.
 * - 'plain': requests at any other level except LINEARIZABLE.
 * - 'page': page requests, as in a scan.
 * - 'linear': LINEARIZABLE requests.
 * - 'commit': transaction commits, and queries for their outcome.
 */
export type CallClass = 'one' | 'plain' | 'page' | 'linear' | 'commit';

export function callClassOf(kind: CallKind, level: Consistency): CallClass {
  if (kind === 'commit' || kind === 'commit-outcome') return 'commit';
  if (level === 'LINEARIZABLE') return 'linear';
  return level === 'ONE' || level === 'LOCAL_ONE' ? 'one' : 'plain';
}
