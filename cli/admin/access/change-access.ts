// Changes the access record. `kvctl role`, `revoke` and `readmit` update the record by
// compare-and-set, and then poll every node until the new version is in force there.

import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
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
import { READMISSION_FEATURE } from '../../../src/core/access/revocations.js';
import { KvError } from '../../../src/core/errors.js';
import type { Expectation } from '../../../src/core/paxos/linear-decision.js';
import { formatVersion, type Version } from '../../../src/core/records/version.js';
import type { Kv } from '../../../src/index.js';
import type { UnaryClient } from '../../../src/wire/client/unary-client.js';
import { findKeyReplicas } from '../cluster-status.js';
import { checkLockouts } from './lockouts.js';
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
  /** The access record's replicas. */
  readonly replicas: readonly NodeReport[];
}

export interface AccessChange {
  /**
   * Builds the new record from the stored one. It is called again if a concurrent change wins the
   * compare-and-set.
   */
  readonly edit: (stored: Uint8Array | undefined, cluster: NodesAndTime) => AccessRecord;
  /** The name that the change revokes or readmits. It may be a member. */
  readonly revokes?: string;
  readonly readmits?: string;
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
  const status = await fetchClusterStatus(settings);
  const { cluster, nodes } = status;
  const { wallMs } = nodes.find(({ report }) => report?.state === 'serving')?.report ?? cluster;
  return { nodes, wallMs, replicas: findKeyReplicas(status, ACCESS_KEY) };
}

/** Stores the change, waits until every node has applied it, and prints the result. */
export async function changeAccess(settings: Settings, change: AccessChange): Promise<void> {
  const cluster = await fetchNodesAndTime(settings);
  if (change.isDryRun) return previewAccess(settings, change, cluster);
  const { nodes } = cluster;
  const { version, changes, removed } = await withKv(settings, (kv) =>
    storeAccess(kv, change, cluster, settings),
  );
  const isTableOutput = (settings.output ?? 'table') === 'table';
  if (isTableOutput) note('Stored. Waiting for all nodes to apply it ...');
  // The other nodes reject a revoked member, so it may not learn of the change before it has a new
  // certificate.
  const awaitedNodes = nodes.filter(({ id }) => id !== (change.revokes ?? change.readmits));
  const pendingReasons = await Promise.all(
    awaitedNodes.map((node) => waitUntilInForce(node, version, settings)),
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
  change: AccessChange,
  cluster: NodesAndTime,
): Promise<void> {
  const stored = await withKv(settings, (kv) => kv.get(ACCESS_KEY, { consistency: 'QUORUM' }));
  const { after } = planChange(stored, change, cluster, settings);
  // Decoding checks the names and limits, as a node would.
  const difference = diffAccess(stored, decodeAccess(encodeAccess(after)));
  await printFields(settings.output, toChangeFields(difference.changes), {
    ...difference,
    dryRun: true,
  });
  note('Dry run: nothing was changed.');
}

function decodeOrEmpty(stored: Uint8Array | undefined): AccessRecord {
  return (stored && decodeAccessIfValid(stored)) ?? EMPTY_ACCESS;
}

function diffAccess(stored: Uint8Array | undefined, after: AccessRecord): AccessDiff {
  const before = decodeOrEmpty(stored);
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

/**
 * Returns the record to store, and the node that must coordinate the write if not every node can.
 *
 * Nodes of 0.11.0 enforce the state `revoked`, but refuse to coordinate a write that adds it. If no
 * other node responds, the names get dated revocations instead, so that they can still be locked out.
 */
function planChange(
  stored: Uint8Array | undefined,
  { edit }: AccessChange,
  cluster: NodesAndTime,
  settings: Settings,
): { after: AccessRecord; coordinator?: NodeReport } {
  const before = decodeOrEmpty(stored).revoked;
  const after = edit(stored, cluster);
  checkLockouts(before, after.revoked, cluster.replicas, settings);
  const changed = [...after.revoked].filter(
    ([name, entry]) => entry.state === 'revoked' && !isDeepStrictEqual(entry, before.get(name)),
  );
  const upgraded = cluster.nodes.filter(({ report }) =>
    report?.upgrade?.knows.includes(READMISSION_FEATURE),
  );
  if (changed.length === 0 || upgraded.length === cluster.nodes.length) return { after };
  // The other nodes are about to disconnect a revoked one, or have done so.
  const coordinator = upgraded.find(
    ({ id, report }) => report?.state === 'serving' && after.revoked.get(id)?.state !== 'revoked',
  );
  if (coordinator !== undefined) return { after, coordinator };
  const revoked = new Map(after.revoked);
  for (const [name, { atMs }] of changed) {
    const old = before.get(name);
    const dated = { state: 'dated', atMs: Math.max(atMs, cluster.wallMs) } as const;
    revoked.set(name, old?.state === 'revoked' ? old : dated);
    if (old?.state === 'revoked') continue;
    note(
      `warning: the nodes run an earlier release, which revokes only the certificates that ${name} has now. After the upgrade, run: kvctl revoke ${name}`,
    );
  }
  return { after: { ...after, revoked } };
}

/** Edits the access record by compare-and-set. */
export async function storeAccess(
  kv: Kv<Uint8Array>,
  change: AccessChange,
  cluster: NodesAndTime,
  settings: Settings,
): Promise<AccessDiff & { version: string }> {
  for (;;) {
    const stored = await kv.get(ACCESS_KEY, { consistency: 'LINEARIZABLE' });
    const { after, coordinator } = planChange(stored, change, cluster, settings);
    const value = encodeAccess(after);
    const version = await (coordinator === undefined
      ? swapThroughSdk(kv, stored, value)
      : withNode(coordinator.endpoint, settings, (node) => swapThroughNode(node, stored, value)));
    if (version !== undefined)
      return { version: formatVersion(version), ...diffAccess(stored, after) };
  }
}

/** Returns the new version, or undefined if the access record is no longer `stored`. */
async function swapThroughSdk(
  kv: Kv<Uint8Array>,
  stored: Uint8Array | undefined,
  value: Uint8Array,
): Promise<Version | undefined> {
  const result = await kv.cas(ACCESS_KEY, { expect: stored ? { value: stored } : 'absent' }, value);
  return result.swapped ? result.version : undefined;
}

/** Like {@link swapThroughSdk}, but with a chosen coordinator. */
async function swapThroughNode(
  node: UnaryClient,
  stored: Uint8Array | undefined,
  value: Uint8Array,
): Promise<Version | undefined> {
  const expect: Expectation = stored ? { kind: 'value', value: stored } : { kind: 'absent' };
  return (
    (await node.put(ACCESS_KEY, value, { consistency: 'LINEARIZABLE', expect })).version ??
    undefined
  );
}

/**
 * Polls a node until it enforces this version of the access record or a later one. Resolves with
 * undefined on success, and otherwise with the reason for the failure.
 */
export function waitUntilInForce(
  { id, endpoint }: NodeReport,
  version: string,
  settings: Settings,
): Promise<string | undefined> {
  const deadlineMs = performance.now() + APPLY_TIMEOUT_MS;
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
        reason = error.message;
      }
      if (performance.now() > deadlineMs) return reason;
      await sleep(POLL_INTERVAL_MS);
    }
  });
}
