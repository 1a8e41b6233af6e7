// The partition map in the web console's Cluster view: a 16 × 16 grid with a cell for each
// partition (a hash range of keys), colored by whether its replicas store the same data.

import { useState } from 'preact/hooks';
import { joinNames } from '../../../output/format.js';
import type { ClusterOverview, Partition } from '../../api.js';
import { Card } from '../components.js';
import { countPartitionsInState } from './health.js';

const GRID_COLUMNS = 16;
/** How far each arrow key moves the highlight, in cells. */
const ARROW_KEY_STEPS: Readonly<Record<string, number>> = {
  ArrowLeft: -1,
  ArrowRight: 1,
  ArrowUp: -GRID_COLUMNS,
  ArrowDown: GRID_COLUMNS,
};
/**
 * Each partition state and its label. `changing` means that the replicas differ, but writes in
 * flight may explain that.
 */
const LEGEND = [
  ['equal', 'equal'],
  ['differs', 'differ'],
  ['changing', 'changing'],
  ['unknown', 'unknown'],
] as const;

export function PartitionMap({ cluster }: { cluster: ClusterOverview }) {
  const { partitions } = cluster;
  const [highlighted, setHighlighted] = useState<number>();
  const partition = partitions[highlighted ?? -1];
  const notCompared = [...new Set(partitions.flatMap((each) => each.notCompared))].sort();
  const onKeyDown = (event: KeyboardEvent) => {
    const step = ARROW_KEY_STEPS[event.key];
    if (step === undefined) return;
    event.preventDefault();
    setHighlighted(((highlighted ?? 0) + step + partitions.length) % partitions.length);
  };
  return (
    <Card title="Partitions" note={formatNotCompared(notCompared) || 'replica sync status'}>
      <div
        class="map"
        role="group"
        tabIndex={0}
        aria-label="Partition map. Use the arrow keys to select a partition."
        onKeyDown={onKeyDown}
        onFocus={() => setHighlighted(highlighted ?? 0)}
        onBlur={() => setHighlighted(undefined)}
        onMouseLeave={() => setHighlighted(undefined)}
      >
        {partitions.map(({ state }, index) => (
          <i
            class={`cell ${state} ${index === highlighted ? 'pointed' : ''}`}
            onMouseEnter={() => setHighlighted(index)}
          />
        ))}
      </div>
      <footer>
        <p class="legend" aria-live={partition ? 'polite' : 'off'}>
          {partition
            ? `Partition ${highlighted}: ${describe(partition)}`
            : LEGEND.map(([state, label]) => (
                <span key={state}>
                  <i class={`cell ${state}`} />
                  {countPartitionsInState(cluster, state)} {label}
                </span>
              ))}
        </p>
      </footer>
    </Card>
  );
}

const formatNotCompared = (ids: readonly string[]) =>
  ids.length > 0 && `not compared: ${joinNames(ids)}`;

/**
 * Formats the comparison of a partition's replicas, as in `n1 = n2 ≠ n3`. Each of the `groups`
 * lists replicas with identical data. `notCompared` lists those that reported no digest.
 */
function describe({ groups, notCompared }: Partition): string {
  const compared = groups.map((ids) => ids.join(' = ')).join(' ≠ ');
  return [compared, formatNotCompared(notCompared)].filter(Boolean).join('; ');
}
