import type { Fault } from './api.js';

/** What `npm run cluster -- ui` adds to the console: the processes of the nodes. */
export interface LocalCluster {
  /** Resolves with a sentence about what was done. */
  inject(fault: Fault): Promise<string>;
  /** By node id: `paused`, `killed` and so on. Nodes that run are left out. */
  halted(): ReadonlyMap<string, string>;
}
