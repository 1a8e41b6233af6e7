import type { NodeSnapshot } from '../../io/messages/link.js';
import type { CoordinatorContext } from '../context.js';
import type { RouteTable } from '../peers/routes.js';

/** A request for one page of a snapshot, with the routes that all its reads use. */
export interface SnapshotPageCall {
  readonly context: CoordinatorContext;
  readonly table: RouteTable;
  readonly request: NodeSnapshot;
  readonly deadlineMs: number;
}
