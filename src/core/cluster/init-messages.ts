// What nodes, the SDK and kvctl tell operators about creating a cluster.

import { KvError } from '../errors.js';

/** Follows a sentence about a node with an empty folder. The harmless remedy comes first. */
export const NOT_INITIALIZED_ADVICE =
  'If the cluster has had data, check that the volumes are mounted, and that the members with data are running. Only if the cluster is new, or all its data is lost, run `kvctl cluster init`';

/** `sign` says what shows that the cluster exists. */
export function createClusterExistsError(sign: string): KvError {
  return new KvError('REFUSED', `the cluster already exists: ${sign}`, {
    advice: 'Nothing was changed. If a node is not serving, `kvctl cluster status` says why.',
  });
}
