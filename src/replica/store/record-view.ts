import { PARTITIONS } from '../../core/cluster/placement.js';
import type { Store, StoreView } from '../../io/ports/store.js';
import type { HorizonTable } from './horizon-table.js';
import { ALL_HORIZONS, ALL_SEGMENT_ENTRIES } from './layout.js';

/**
 * Opens a view for reading records. It must end just before a live key, and so before the stages,
 * of which nearly all are deleted. Horizons are never deleted. Until there is one, tombstone GC has
 * deleted nothing from the segment index.
 */
export function openRecordView(store: Store, horizons: Pick<HorizonTable, 'of'>): StoreView {
  for (let partition = 0; partition < PARTITIONS; partition++)
    if (horizons.of(partition).promised.length > 0) return store.view(ALL_HORIZONS.gte);
  return store.view(ALL_SEGMENT_ENTRIES.gte);
}
