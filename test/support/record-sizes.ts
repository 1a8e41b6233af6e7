import type { RecordSizes } from '../../src/core/record-sizes.js';

/** The sizes for a component that is tested without a replica: every record counts as small. */
export const NO_SIZES: RecordSizes = { maxEntryBytes: 0, sizeOf: () => 0 };
