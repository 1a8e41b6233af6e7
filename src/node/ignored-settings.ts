// Finds and explains startup settings that have no effect. Once a cluster exists, its agreed name,
// replication factor, members and zones override a node's flags. Any mismatch is logged at startup
// and shown in the node's status.

import { cellOf } from '../core/cluster/cells.js';
import { computeClusterId, describeKeyGroups, hasKeyGroups } from '../core/cluster/cluster-id.js';
import type { Member } from '../core/cluster/placement.js';
import type { Roster } from '../core/members/member-list.js';
import type { NodeSettings } from '../maintenance/node-ports.js';
import type { IgnoredSetting } from '../wire/messages/reports.js';

/** The cluster-wide settings that the operator set explicitly, without defaults. */
export interface ExplicitSettings {
  readonly cluster?: string | undefined;
  readonly replication?: number | undefined;
  readonly cells?: boolean | undefined;
  readonly keyGroups?: boolean | undefined;
  readonly members?: readonly Member[] | undefined;
  /** The `--zone` of kvctl, which is easily mistaken for a setting of the node. */
  readonly zone?: string | undefined;
}

type Settings = Pick<NodeSettings, 'node' | 'cluster' | 'members' | 'replication' | 'keyGroups'> & {
  readonly explicit?: ExplicitSettings;
};

/**
 * Returns the explicit settings that differ from the cluster's `actual` values. Each result has:
 *
 * - `given`: the value that the operator set.
 * - `actual`: a sentence that states the cluster's value.
 * - `command`: the `kvctl` command that would apply the setting, or '' if there is none.
 * - `original`: whether the cluster was created with that setting.
 */
export function findIgnoredSettings(
  settings: Settings,
  actual: Roster & { readonly clusterName: string; readonly clusterId: string },
): IgnoredSetting[] {
  const { cluster, replication, cells, keyGroups, members = [], zone } = settings.explicit ?? {};
  // The cluster id is derived from the initial settings. So if this node's settings yield the same
  // id, the cluster was created with them.
  const isOriginal =
    computeClusterId(
      settings.cluster,
      settings.members,
      settings.replication,
      settings.keyGroups,
    ) === actual.clusterId;
  const ignored: IgnoredSetting[] = [];
  const add = (name: string, given: string, actualText: string, command: string): void => {
    ignored.push({
      name,
      given,
      actual: actualText,
      command,
      // `--zone` is not a node setting, so the cluster was never created with it.
      original: isOriginal && name !== 'zone',
    });
  };
  const zoneOf = (id: string) => actual.members.find((member) => member.id === id)?.zone;
  const compareZone = (name: string, given: string, id: string, wanted: string): void => {
    // Skip a node that is already in the wanted zone, or is not a member.
    if ((zoneOf(id) ?? wanted) === wanted) return;
    add(name, given, `${id} is in zone ${zoneOf(id)}`, `kvctl cluster zone ${id} ${wanted}`);
  };

  if (cluster !== undefined && cluster !== actual.clusterName)
    add('cluster', cluster, `the cluster is named ${actual.clusterName}`, '');
  if (keyGroups !== undefined && keyGroups !== hasKeyGroups(actual.clusterId))
    add(
      'key-groups',
      String(keyGroups),
      `the cluster was created ${describeKeyGroups(actual.clusterId)}`,
      '',
    );
  if (cells && actual.members.length > actual.replication && !actual.members.some(cellOf))
    add('cells', 'true', 'the cluster has no cells', '');
  if (replication !== undefined && replication !== actual.replication) {
    // The factor can be lowered only by one at a time.
    const next = Math.max(replication, actual.replication - 1);
    const actualText = `the cluster's replication factor is ${actual.replication}`;
    add('replication', String(replication), actualText, `kvctl cluster replication ${next}`);
  }
  if (zone !== undefined) compareZone('zone', zone, settings.node, zone);
  // A node that is waiting to join is expected to list nodes that are not members yet.
  if (zoneOf(settings.node) === undefined) return ignored;
  for (const { id, address, zone: wanted } of members) {
    // An entry without a zone only gives an address.
    const hasZone = wanted !== 'default';
    const entry = `${id}=${address}${hasZone ? `/${wanted}` : ''}`;
    if (zoneOf(id) === undefined)
      add('members', entry, `${id} is not a member`, `kvctl cluster add ${entry}`);
    else if (hasZone) compareZone('members', entry, id, wanted);
  }
  return ignored;
}

export function describeIgnoredSetting({ name, given, actual }: IgnoredSetting): string {
  return `--${name} ${given} has no effect: ${actual}`;
}

export function formatIgnoredSettingAdvice({
  name,
  given,
  actual,
  command,
  original,
}: IgnoredSetting): string {
  if (command === '') return 'That cannot be changed. Correct the setting, or check --seeds.';
  const otherwise = original
    ? 'The cluster was created with this setting, so you can also leave it as it is.'
    : 'Otherwise correct the setting.';
  // For the replication setting, the `actual` text ends with the cluster's replication factor.
  const isLowering = name === 'replication' && Number(given) < Number(/\d+$/.exec(actual)?.[0]);
  const cost = isLowering ? ', which deletes one copy of each key' : '';
  return `To change the cluster, run \`${command}\`${cost}. ${otherwise}`;
}
