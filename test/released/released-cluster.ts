import { ProcessCluster } from '../support/process-cluster.js';
import { kvctlOf } from './checkout.js';

/**
 * Nodes of the release in `checkout`, not launched yet. Recordings use the default cluster name.
 */
export function createReleasedCluster(checkout: string, size: number): Promise<ProcessCluster> {
  return ProcessCluster.create(size, ['--cluster', 'quorate'], kvctlOf(checkout));
}
