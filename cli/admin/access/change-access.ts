// Changes the access record. `kvctl role` and `kvctl revoke` update the record by compare-and-set,
// and then poll every node until the new version is in force there. An identity is the TLS
// certificate of a node or client. Revoking a name rejects the certificates issued to it so far.

import { setTimeout as sleep } from 'node:timers/promises';
import {
  ACCESS_KEY,
  decodeAccess,
  decodeAccessIfValid,
  describeChanges,
  EMPTY_ACCESS,
  encodeAccess,
  listRemovedRules,
  type AccessRecord,
  type RemovedRules,
} from '../../../src/core/access/access-record.js';
import { KvError } from '../../../src/core/errors.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Kv } from '../../../src/index.js';
import { findCertifiedMember } from '../certified-member.js';
import { listCertificatesInUse } from '../identity-notes.js';
import { withKv } from '../../options/connection.js';
import { CommandFailure, EXIT, markIfPartial, refusalError } from '../../output/failure.js';
import { fetchClusterStatus, withNode, type NodeReport } from '../node-reports.js';
import { note, printFields } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import { idsOf } from '../../../src/core/members/member-list.js';

/** How long to wait for each node to apply the change. */
const APPLY_TIMEOUT_MS = 10_000;
const POLL_INTERVAL_MS = 100;

interface NodesAndTime {
  /** Every member. Its `report` is its status, or undefined if it did not respond. */
  readonly nodes: readonly NodeReport[];
  /** The current time according to a node, because this machine's clock may be wrong. */
  readonly wallMs: number;
}

export interface AccessChange {
  /**
   * Builds the new record from the stored one. It is called again if a concurrent change wins the
   * compare-and-set.
   */
  readonly edit: (stored: Uint8Array | undefined, cluster: NodesAndTime) => AccessRecord;
  /** The name that the change revokes. It may be a member, or the identity of this command. */
  readonly revokes?: string;
  /** If true, the change is printed but not stored. */
  readonly isDryRun?: boolean | undefined;
}

interface AccessDiff {
  readonly changes: readonly string[];
  readonly removed: readonly RemovedRules[];
}

/** Decodes the stored access record. A missing record is empty, and an invalid one throws. */
export function decodeStoredAccess(stored: Uint8Array | undefined): AccessRecord {
  try {
    return stored === undefined ? EMPTY_ACCESS : decodeAccess(stored);
  } catch (error) {
    throw refusalError(
      'INVALID_ACCESS_RECORD',
      `the stored access record is not valid (${(error as KvError).message})`,
      'Nodes ignore it, and keep their last rules. Correct it with kvctl role load FILE, which replaces all roles and revocations with those in the file.',
    );
  }
}

/** Returns the status of each node and the cluster's time. */
export async function fetchNodesAndTime(settings: Settings): Promise<NodesAndTime> {
  const { cluster, nodes } = await fetchClusterStatus(settings);
  const { wallMs } = nodes.find(({ report }) => report?.state === 'serving')?.report ?? cluster;
  return { nodes, wallMs };
}

/** Stores the change, waits until every node has applied it, and prints the result. */
export async function changeAccess(settings: Settings, change: AccessChange): Promise<void> {
  const cluster = await fetchNodesAndTime(settings);
  if (change.isDryRun) return previewAccess(settings, change, cluster);
  const { nodes } = cluster;
  const { version, changes, removed } = await withKv(settings, (kv) =>
    storeAccess(kv, change, cluster),
  );
  const isTableOutput = (settings.output ?? 'table') === 'table';
  if (isTableOutput) note('Stored. Waiting for all nodes to apply it ...');
  // The other nodes disconnect a revoked member, so it may never learn of the change.
  const awaitedNodes = nodes.filter(({ id }) => id !== change.revokes);
  const pendingReasons = await Promise.all(
    awaitedNodes.map((node) => waitUntilInForce(node, version, settings, change)),
  );
  const inForce = idsOf(awaitedNodes.filter((_, index) => pendingReasons[index] === undefined));
  const pending = awaitedNodes.flatMap(({ id }, index) =>
    pendingReasons[index] ? { id, reason: pendingReasons[index] } : [],
  );
  await printFields(
    settings.output,
    [
      ...toChangeFields(changes),
      ['version', version],
      ['in force on', inForce.join(', ') || 'no node'],
    ],
    { changes, removed, dryRun: false, version, inForce, pending },
  );
  if (isTableOutput) warnIfIneffective(nodes, change, settings);
  if (pending.length === 0) return;
  const pendingLines = pending.map(({ id, reason }) => `\n  ${id}: ${reason}`).join('');
  const failure = new CommandFailure(
    EXIT.unavailable,
    'NOT_IN_FORCE',
    `the change is stored, but not known to be in force on every node${pendingLines}`,
    'There is no need to repeat it. Each node applies it as soon as it reaches a quorum.',
  );
  throw markIfPartial(failure, /* mayHaveWritten */ true);
}

async function previewAccess(
  settings: Settings,
  { edit }: AccessChange,
  cluster: NodesAndTime,
): Promise<void> {
  const stored = await withKv(settings, (kv) => kv.get(ACCESS_KEY, { consistency: 'QUORUM' }));
  // Decoding checks the names and limits, as a node would.
  const difference = diffAccess(stored, decodeAccess(encodeAccess(edit(stored, cluster))));
  await printFields(settings.output, toChangeFields(difference.changes), {
    ...difference,
    dryRun: true,
  });
  note('Dry run: nothing was changed.');
}

function diffAccess(stored: Uint8Array | undefined, after: AccessRecord): AccessDiff {
  const before = (stored && decodeAccessIfValid(stored)) ?? EMPTY_ACCESS;
  return { changes: describeChanges(before, after), removed: listRemovedRules(before, after) };
}

function toChangeFields(changes: readonly string[]): (readonly [string, string])[] {
  return (changes.length > 0 ? changes : ['none']).map((text) => ['change', text]);
}

/**
 * Warns if the change may keep nobody out, because nodes are insecure or the revoked name is
 * unknown.
 */
function warnIfIneffective(
  nodes: readonly NodeReport[],
  { revokes }: AccessChange,
  { identity }: Settings,
): void {
  const insecureIds = idsOf(nodes.filter(({ report }) => report?.identity?.insecure === true));
  if (insecureIds.length > 0) {
    note(
      `warning: anyone can still read and write without an identity on ${insecureIds.join(', ')}`,
    );
  }
  // There is no list of users or former members, so a misspelled name cannot be rejected.
  const knownNames = [...idsOf(nodes), ...listCertificatesInUse(nodes).map(({ name }) => name)];
  if (
    revokes !== undefined &&
    !knownNames.includes(revokes) &&
    !findCertifiedMember(identity, revokes)
  ) {
    note(
      `note: no node reports a connection of "${revokes}". That is normal for a removed member or a stopped client. Otherwise check the name: kvctl cert show FILE`,
    );
  }
}

/** Edits the access record by compare-and-set. */
export async function storeAccess(
  kv: Kv<Uint8Array>,
  { edit }: AccessChange,
  cluster: NodesAndTime,
): Promise<AccessDiff & { version: string }> {
  let stored = await kv.get(ACCESS_KEY, { consistency: 'LINEARIZABLE' });
  for (;;) {
    const after = edit(stored, cluster);
    const expect = stored === undefined ? 'absent' : { value: stored };
    const result = await kv.cas(ACCESS_KEY, { expect }, encodeAccess(after));
    if (result.swapped)
      return { version: formatVersion(result.version), ...diffAccess(stored, after) };
    stored = result.found?.value;
  }
}

/**
 * Polls a node until it enforces this version of the access record or a later one. Resolves with
 * undefined on success, and otherwise with the reason for the failure.
 */
export function waitUntilInForce(
  member: NodeReport,
  version: string,
  settings: Settings,
  change: AccessChange,
): Promise<string | undefined> {
  const { revokes } = change;
  const { id, address, endpoint, report } = member;
  const deadlineMs = performance.now() + APPLY_TIMEOUT_MS;
  const revokesSelf = revokes !== undefined && revokes === settings.identity?.identity.holder.name;
  return withNode(endpoint, settings, async (node) => {
    for (;;) {
      // The reason that applies if the node responds, but still has an older version.
      let reason = 'it has not read the change, or cannot write it to its disk';
      try {
        const { nodeId, access } = await node.status();
        if (nodeId !== id) return `${endpoint} is ${nodeId}`;
        if (access === undefined) return 'it runs without an identity';
        // Formatted versions have a fixed width, so they can be compared as strings.
        if (access.version >= version) return undefined;
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        // An admin may revoke its own name. The node accepted that name before the change (it sent
        // a `report`), so a rejection now proves that the change is in force.
        if (revokesSelf && report !== undefined && error.code === 'UNAUTHENTICATED') {
          if (!endpoint.includes('/')) return undefined;
          // An endpoint of the form `HOST:PORT/ID` reaches the member through another node. The
          // rejection then came from that other node, so query the member directly.
          return waitUntilInForce({ ...member, endpoint: address }, version, settings, change);
        }
        reason = error.message;
      }
      if (performance.now() > deadlineMs) return reason;
      await sleep(POLL_INTERVAL_MS);
    }
  });
}
