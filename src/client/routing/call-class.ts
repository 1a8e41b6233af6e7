import type { Consistency } from '../../core/quorums/consistency.js';
import type { CallKind } from '../../io/messages/link.js';

/**
 * A node may answer some requests and not others: without its peers it still answers at ONE. And
 * some take far longer than others. So its silence is judged for each class alone.
 */
export type CallClass = 'one' | 'plain' | 'page' | 'linear' | 'commit';

export function classOf(kind: CallKind, level: Consistency): CallClass {
  if (kind === 'commit' || kind === 'commit-outcome') return 'commit';
  if (level === 'LINEARIZABLE') return 'linear';
  return level === 'ONE' || level === 'LOCAL_ONE' ? 'one' : 'plain';
}
