/** The flags of `kvctl serve` that change where a new cluster stores its keys. */
export const PLACEMENT_FLAGS = ['key-groups', 'cells'] as const;

export type PlacementFlag = (typeof PLACEMENT_FLAGS)[number];

/** Two nodes in each zone, so every node lacks some keys, and a changed placement misses them. */
export const ZONES = ['a', 'b', 'c', 'a', 'b', 'c'];

/** Each prefix has `KEYS_PER_GROUP` keys, and a stream with the events `opened` and `paid`. */
export const GROUPS = Array.from({ length: 12 }, (_, i) => `{customer-${i}}/`);
export const KEYS_PER_GROUP = 3;
