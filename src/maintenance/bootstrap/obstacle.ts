/**
 * Why no member can supply the data, and what an operator can do. `forgot` are those of the
 * `missing` members that have lost data too. If this node `isRecorded`, its former folder counts as
 * outdated. That folder still holds its writes, but the operator must tell the node to trust it.
 */
export function obstacleOf(
  nodeId: string,
  missing: readonly string[],
  forgot: readonly string[],
  isRecorded: boolean,
): string {
  const away = missing.filter((id) => !forgot.includes(id));
  // All nodes that wait for each other must name the same one. If two were started with
  // --trust-folder, their empty folders would outvote one that has data.
  const [trusted] = [nodeId, ...forgot].sort();
  const trust = `restart ${trusted} once with --trust-folder (or QUORATE_TRUST_FOLDER=true), and no other node`;
  const forgotToo = `${forgot.join(', ')} ${forgot.length === 1 ? 'has' : 'have'} also lost data`;
  const needs = `to be rebuilt it needs ${missing.join(', ')}${forgot.length === 0 ? '' : `, and ${forgotToo}`}`;
  if (away.length > 0) return `${needs}. Should ${away.join(', ')} never come back, ${trust}`;
  const remount = `${needs}. If their folders still exist, such as on volumes that were not mounted, restart them with those`;
  const lost = 'If not, what only they knew is lost';
  return isRecorded
    ? `${remount} first. ${lost}. In either case, if this message remains, ${trust}`
    : `${remount}. ${lost}. To continue without it, ${trust}`;
}
