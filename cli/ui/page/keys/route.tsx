import {
  CONSISTENCY_LEVELS,
  DEFAULT_CONSISTENCY,
} from '../../../../src/core/quorums/consistency.js';
import type { Target } from '../../api.js';
import { amend, type Params } from '../address.js';
import { Choice } from '../parts.js';
import type { ViewProps } from '../view.js';

/** At which level, and through which node, the requests of a person go. */
export function routeOf({ level, via = '' }: Params): Omit<Target, 'key'> {
  return { level: CONSISTENCY_LEVELS.find((known) => known === level) ?? DEFAULT_CONSISTENCY, via };
}

export function RouteChoice({ cluster, params }: ViewProps) {
  const { level, via } = routeOf(params);
  const nodes = ['', ...cluster.nodes.map(({ id }) => id)];
  return (
    <>
      <Choice
        label="Level"
        value={level}
        options={CONSISTENCY_LEVELS}
        onChange={(to) => amend({ level: to })}
      />
      <Choice
        label="Through"
        value={via}
        options={nodes}
        none="any node"
        onChange={(to) => amend({ via: to })}
      />
    </>
  );
}
