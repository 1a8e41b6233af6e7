import { setFlagsFromString } from 'node:v8';

/** The largest delay that V8 accepts: 24 days. */
const NEVER_MS = 2 ** 31 - 1;
/** How much the heap may grow between two full collections. V8's default allows up to 300 %. */
const HEAP_GROWTH_PERCENT = 100;
/** More fields than any class has. */
const MAX_ADDED_FIELDS = 128;

/**
 * Tunes V8 for the steady load of long-running commands such as `kvctl serve`.
 * Call this before the first garbage collection, because V8 still runs any work that it has already
 * scheduled.
 */
export function tuneV8(): void {
  // Effectively disable V8's memory reducer, which runs a full collection only to shrink the heap.
  // It does so after a few idle seconds, or under steady load 100 s after the previous collection.
  //
  // Such a collection discards the optimized code for every object shape that has no live instance,
  // which is common for request objects. That halves a node's speed for seconds. Ordinary full
  // collections keep the code.
  setFlagsFromString(`--gc-memory-reducer-start-delay-ms=${NEVER_MS}`);
  // To keep the heap small without the reducer, make ordinary full collections run sooner.
  setFlagsFromString(`--heap-growing-percent=${HEAP_GROWTH_PERCENT}`);
  // Disable pretenuring. During a burst, most request objects survive a collection. V8 would then
  // allocate all later ones in the old generation, where only full collections free them, even long
  // after the burst.
  setFlagsFromString('--no-allocation-site-pretenuring');
  // Collect the young generation on one thread. Few young objects survive, so helper threads would
  // spend more time waiting for work than doing it.
  setFlagsFromString('--no-parallel-scavenge');
  // V8 decides how many fields fit inside the objects of a class from its first seven objects. If a
  // full collection finds none of those alive, later objects get no room inside, and turn into slow
  // hash tables once 12 private fields are added. This flag raises the limit of 12. Node.js 20
  // lacks the flag.
  if (Number.parseInt(process.versions.node) >= 22)
    setFlagsFromString(`--fast-properties-soft-limit=${MAX_ADDED_FIELDS}`);
}

/** Halves the garbage that the old generation may hold, at the cost of more full collections. */
export function keepHeapSmall(): void {
  setFlagsFromString(`--heap-growing-percent=${HEAP_GROWTH_PERCENT / 2}`);
}
