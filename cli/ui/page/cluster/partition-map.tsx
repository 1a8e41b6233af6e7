// The partition map in the web console's Cluster view: a 16 × 16 grid with a cell for each
// partition (a hash range of keys), colored by whether its replicas store the same data.

import { useState } from 'preact/hooks';
import { formatNames } from '../../../output/format.js';
import type { ClusterOverview, Partition } from '../../api.js';
import { Card } from '../parts.js';
import { countOf } from './health.js';

const SIDE = 16;
/** How far each arrow key moves the highlight, in cells. */
const STEPS: Readonly<Record<string, number>> = {
  ArrowLeft: -1,
  ArrowRight: 1,
  ArrowUp: -SIDE,
  ArrowDown: SIDE,
};
const LEGEND = [
  ['equal', 'equal'],
  ['differs', 'differ'],
  ['changing', 'changing'],
  ['unknown', 'unknown'],
] as const;

export function PartitionMap({ cluster }: { cluster: ClusterOverview }) {
  const { partitions } = cluster;
  const [pointed, setPointed] = useState<number>();
  const partition = partitions[pointed ?? -1];
  const silent = [...new Set(partitions.flatMap((each) => each.silent))].sort();
  const move = (event: KeyboardEvent) => {
    const step = STEPS[event.key];
    if (step === undefined) return;
    event.preventDefault();
    setPointed(((pointed ?? 0) + step + partitions.length) % partitions.length);
  };
  return (
    <Card title="Partitions" note={notCompared(silent) || 'do their replicas hold the same?'}>
      <div
        class="map"
        role="group"
        tabIndex={0}
        aria-label="Map of the partitions. Arrow keys choose one."
        onKeyDown={move}
        onFocus={() => setPointed(pointed ?? 0)}
        onBlur={() => setPointed(undefined)}
        onMouseLeave={() => setPointed(undefined)}
      >
        {partitions.map(({ state }, at) => (
          <i
            class={`cell ${state} ${at === pointed ? 'pointed' : ''}`}
            onMouseEnter={() => setPointed(at)}
          />
        ))}
      </div>
      <footer>
        <p class="legend" aria-live={partition ? 'polite' : 'off'}>
          {partition
            ? `Partition ${pointed}: ${describe(partition)}`
            : LEGEND.map(([state, word]) => (
                <span key={state}>
                  <i class={`cell ${state}`} />
                  {countOf(cluster, state)} {word}
                </span>
              ))}
        </p>
      </footer>
    </Card>
  );
}

const notCompared = (ids: readonly string[]) =>
  ids.length > 0 && `not compared: ${formatNames(ids)}`;

/** Formats the comparison of a partition's replicas, as in `n1 = n2 ≠ n3`. */
function describe({ groups, silent }: Partition): string {
  const compared = groups.map((ids) => ids.join(' = ')).join(' ≠ ');
  return [compared, notCompared(silent)].filter(Boolean).join('; ');
}
