import type { ClusterState } from '../api.js';
import type { Params } from './address.js';

/** What each view is given. */
export interface ViewProps {
  readonly cluster: ClusterState;
  readonly params: Params;
}
