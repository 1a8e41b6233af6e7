// A background task that replaces corrupt records on this node's disk with copies from the other
// replicas. It also implements `kvctl repair --accept-loss`.

import { compareHorizons, isAtOrBelow, NO_HORIZON } from '../core/records/horizon.js';
import { KvError } from '../core/errors.js';
import { encodeLastLeasedBallot, leaseRefuses } from '../core/paxos/ballot-lease.js';
import { hasPartition } from '../core/cluster/partition-set.js';
import { partitionOf } from '../core/cluster/placement.js';
import { compareRecords, headerOf, VERSION_OFFSET } from '../core/records/record.js';
import { canRebuildFrom, buildReplicaGroups } from '../core/cluster/replica-groups.js';
import { listSources } from '../core/members/sources.js';
import type { Layout } from '../core/members/layout.js';
import { isSource } from '../core/members/partition-states.js';
import { compareBytesAt, VERSION_BYTES } from '../core/records/version.js';
import type { ReadResponse } from '../io/messages/peer.js';
import { StoreError } from '../io/ports/store.js';
import type { CorruptKey } from '../replica/store/corrupt-keys.js';
import { untilAborted, Loop } from './loop.js';
import { withMissedIntent } from '../core/transactions/intents/intent.js';
import { preferSavedAccessRecord } from './access-watch.js';
import type { OmitDeps } from './maintenance-deps.js';
import { fetchKeyState } from './repair-source.js';
import type { GivenUpRecord } from '../io/observations.js';

/** Errors after which a replica may well respond to the next attempt. */
const TRANSIENT_ERRORS = new Set<string>(['OVERLOADED', 'TIMED_OUT']);
/** The most keys that one run tries to repair. */
const KEYS_PER_BATCH = 256;
const MAX_LOGGED_KEYS = 10;

export const PERSISTENT_DAMAGE_ADVICE =
  'if this persists, see --accept-loss in `kvctl repair --help`';

export interface RecordRepairOptions extends OmitDeps<
  'random' | 'timing' | 'sharedWith' | 'busy' | 'isQuarantined' | 'settle'
> {
  /**
   * Whether responses from these replicas are enough for a partition that a membership change is
   * moving (core/members/sources.ts).
   */
  readonly mayRepair?: (
    layout: Layout,
    partition: number,
    responders: ReadonlySet<string>,
  ) => Promise<boolean>;
  /** The interval between attempts to repair the records that are known to be damaged. */
  readonly everyMs: number;
}

/** Whether a repair may lose an acknowledged write. */
type LossPolicy = 'refuse' | 'accept';
/**
 * What became of a damaged record: another record replaced it ('copied'), it was deleted
 * ('removed'), or it turned out not to be damaged ('intact'). Undefined if it is still damaged.
 */
type Result = 'copied' | 'removed' | 'intact' | undefined;

/**
 * Repairs unreadable records. For each damaged key, `repairRecord`:
 *
 * 1. queries the key's other replicas (`fetchKeyState`),
 * 2. chooses the newest record that they hold (`chooseReplacement`),
 * 3. stores their Paxos promises, and then that record.
 *
 * Until then, this replica does not serve the key. If no other replica has an intact copy, the key
 * stays unavailable until an operator accepts the loss.
 *
 * A damaged record is lost data that other nodes may have relied on. Three rules protect them.
 *
 * Rule 1, past quorums. Suppose that a write reached only n1 and n2, and n1's record is damaged. A
 * copy from n3 alone would lose the write. So enough replicas must respond that every majority
 * includes one of them, as for the rebuild of a replica.
 *
 * Rule 2, quorums in flight. A coordinator may have this replica's response, and be waiting for one
 * more. Each call carries the coordinator's deadline, after which it counts no response. So the
 * repair waits for the latest deadline. For calls from before a restart, it assumes the longest
 * time that a request may take.
 *
 * Rule 3, Paxos promises. Promises without a record are stored separately and are not lost. But the
 * damaged record may have superseded a promise. If a majority made that promise, then some response
 * contains the promise, or a record at or above its ballot. So this replica adopts the promises in
 * the responses. It also adopts their ballot leases.
 *
 * If the replacement is below an adopted ballot, a round may have relied on this replica to reject
 * it. The replacement is then stored as *in doubt*: unreadable until another round settles the key.
 * The repair must not wait for that round, because the round may need this replica.
 */
export class RecordRepair extends Loop<RecordRepairOptions> {
  protected readonly name = 'the repair of damaged records';
  /**
   * The index in `corruptKeys` at which the next batch starts, so that unrepairable keys do not
   * block the others.
   */
  #nextIndex = 0;
  /**
   * Partitions with repaired records. Their record counts are inexact until they are read again.
   */
  readonly #toRecount = new Set<number>();
  /** How many keys were damaged at the last check. */
  #lastDamagedCount = 0;

  protected pauseMs(): number {
    return this.options.everyMs;
  }

  protected async work(signal: AbortSignal): Promise<void> {
    const { replica, log } = this.options;
    if (!replica.trees.ready) return;
    const { corruptKeys } = replica;
    this.#logNewDamage(corruptKeys);
    if (this.#nextIndex >= corruptKeys.length) this.#nextIndex = 0;
    const keys = corruptKeys.slice(this.#nextIndex, this.#nextIndex + KEYS_PER_BATCH);
    if (keys.length === 0) return;

    let repaired = 0;
    for (const key of keys) {
      if (await this.#repairKey(key, /* loss */ 'refuse', signal)) repaired += 1;
      // A repaired key leaves `corruptKeys`, so the index advances only past those that remain.
      else this.#nextIndex += 1;
    }
    if (repaired === 0) return;
    log.info(
      { event: 'record.repaired', mended: repaired },
      'damaged records were replaced by copies from other replicas',
    );
    await this.#recountPartitions(signal);
  }

  /**
   * Replaces each damaged record by the newest one that can be read now, or by none. It does not
   * wait for replicas that are down, so an acknowledged write of these keys may be lost.
   */
  async acceptLoss(onGivenUp: (record: GivenUpRecord) => void, signal: AbortSignal): Promise<void> {
    const { replica, log } = this.options;
    // A replica that is not serving may not have contacted the others yet, and would remove records
    // that they have.
    if (!replica.connected)
      throw new KvError(
        'UNAVAILABLE',
        `${replica.nodeId} is not serving, so it has not given up any records; \`kvctl cluster status\` names the node with damaged records`,
      );
    for (const damaged of replica.corruptKeys) {
      signal.throwIfAborted();
      const result = await this.#repairKey(damaged, /* loss */ 'accept', signal);
      if (result === undefined || result === 'intact') continue;
      const copied = result === 'copied';
      // Log the key, because the operator's connection may be gone, and nothing else remembers it.
      log.warn(
        { event: 'record.given-up', key: Buffer.from(damaged.key).toString(), copied },
        'an operator has given up a damaged record; the last write of its key may be lost',
      );
      onGivenUp({ key: damaged.key, copied });
    }
    await this.#recountPartitions(signal);
  }

  #logNewDamage(damaged: readonly CorruptKey[]): void {
    const keys = damaged.length;
    if (keys > this.#lastDamagedCount) {
      const latest = damaged.slice(-MAX_LOGGED_KEYS).map(({ key }) => Buffer.from(key).toString());
      const remedy =
        this.options.placement().replicas > 1
          ? `they are being replaced from other replicas; ${PERSISTENT_DAMAGE_ADVICE}`
          : 'their keys have no other replica: see --accept-loss in `kvctl repair --help`';
      this.options.log.warn(
        { event: 'record.unreadable', keys, latest },
        `${keys} records on disk are damaged; ${remedy}; check the health of the disk`,
      );
    }
    this.#lastDamagedCount = keys;
  }

  async #repairKey(key: CorruptKey, loss: LossPolicy, signal: AbortSignal): Promise<Result> {
    try {
      const result = await repairRecord(key, loss, this.options, signal);
      if (result !== undefined) this.#toRecount.add(partitionOf(key.keyHash));
      return result;
    } catch (error) {
      // Neighboring data on disk cannot be read either.
      if (error instanceof StoreError) return undefined;
      throw error;
    }
  }

  /**
   * Recounts the repaired partitions that have no damaged records left. This reads all their
   * records.
   */
  async #recountPartitions(signal: AbortSignal): Promise<void> {
    const { replica } = this.options;
    const corrupt = new Set(replica.corruptKeys.map(({ keyHash }) => partitionOf(keyHash)));
    for (const partition of this.#toRecount) {
      if (corrupt.has(partition)) continue;
      await replica.sweeper.sweep(partition, { isThrottled: true, signal });
      this.#toRecount.delete(partition);
    }
  }
}

/** Attempts to repair one record, by the rules described at {@link RecordRepair}. */
async function repairRecord(
  { key, keyHash, responsesExpireAtMs }: CorruptKey,
  loss: LossPolicy,
  options: RecordRepairOptions,
  signal: AbortSignal,
): Promise<Result> {
  const { replica, clock } = options;
  // A key that a stage locks has not changed since this replica voted, so the record of a committed
  // stage supersedes the damaged one. Asking the other replicas could deadlock, because releasing
  // their stages may wait for repairs too.
  const staged = replica.stages.findSynced({ key, keyHash });
  if (staged !== undefined) {
    if (!staged.stage.isCommitted || !replica.connected) return undefined;
    const result = await replica.sweeper.repair(key, keyHash, staged.record, staged);
    return result === 'replaced' ? 'copied' : result;
  }
  // Rule 2: wait until no coordinator can still count an earlier response of this replica.
  if (loss === 'refuse' && clock.monotonicMs() < responsesExpireAtMs) return undefined;
  const { layout, states } = replica.memberList;
  const partition = partitionOf(keyHash);
  const { nodeId: self } = replica;
  // The group's `others` are the partition's other replicas.
  const group = buildReplicaGroups(options.placement(), self).find(({ partitions }) =>
    hasPartition(partitions, partition),
  );
  // A partition is moving while a membership change gives it other replicas.
  const isMoving = layout.isMoving(partition);
  const others = isMoving ? listSources(layout, partition, self) : (group?.others ?? []);
  // Without other replicas, only accepting the loss can help. And a partition whose data this node
  // does not have (`isSource`) needs no repair.
  if ((loss === 'refuse' && others.length === 0) || !isSource(states[partition])) return undefined;

  const queries = others.flatMap((id) => {
    const peer = options.peerOf(id);
    return peer?.connected === true ? [fetchKeyState(peer, key, keyHash, options)] : [];
  });
  const responses = await untilAborted(Promise.all(queries), signal);
  // 'heard' means that the replica returned its record, if any, and its promise.
  const successes = responses.filter((one) => one.kind === 'heard');
  const ids = new Set(successes.map(({ nodeId }) => nodeId));
  // Rule 1: enough of the other replicas must have responded.
  const isEnough = isMoving
    ? ids.size > 0 && (await options.mayRepair?.(layout, partition, ids))
    : group && canRebuildFrom(group, ids);
  // If a replica may respond to a retry, do not accept a loss yet, even at an operator's request.
  const acceptsLoss =
    loss === 'accept' &&
    responses.every((one) => one.kind === 'heard' || !TRANSIENT_ERRORS.has(one.code));
  if (isEnough !== true && !acceptsLoss) return undefined;
  const copies = successes.map(({ response }) => response);
  // A bad disk block may have left a *survivor*: an intact but possibly stale local record. It is a
  // candidate for the replacement, but does not count as a response for rule 1.
  const survivor = await replica.sweeper.readSurvivor(key, keyHash);
  // All replicas were equal up to the horizon. So for a survivor at or below the horizon, the
  // response of any other replica is more reliable.
  const { committed } = replica.horizons.of(partition);
  if (survivor !== undefined && (successes.length === 0 || !isAtOrBelow(survivor, committed)))
    copies.push({ kind: 'found', header: headerOf(survivor), record: survivor });
  const records = copies.map((copy) => (copy.kind === 'found' ? copy.record : undefined));
  // An intent is a transaction's provisional write. If only an older copy has one, carry it over.
  const newest = withMissedIntent(key, chooseReplacement(copies), records);
  // Losing the record of roles and revocations would readmit revoked identities. So for that key,
  // use the node's saved copy if it is newer.
  const record = acceptsLoss ? await preferSavedAccessRecord(replica, key, newest) : newest;
  // If the member list has changed meanwhile, the wrong replicas may have been queried.
  if (replica.memberList.layout !== layout) return undefined;
  // Rule 3: keep the promises that are above the replacement record.
  const ballots = [
    replica.promises.of(key, keyHash),
    ...successes.flatMap(({ promised, response }) => [
      promised,
      findRejectingLease(response, record),
    ]),
  ].filter((ballot): ballot is Uint8Array => ballot !== undefined && isBelow(record, ballot));
  // The promises must be on disk first. Otherwise a crash could leave the record without them.
  await replica.promiseTransfer.install(
    ballots.map((ballot) => ({ key, ballot, isInDoubt: record !== undefined })),
  );
  const result = await replica.sweeper.repair(key, keyHash, record);
  if (result !== 'replaced') return result;
  return record === undefined ? 'removed' : 'copied';
}

/** Whether the record's version is below the ballot. An absent record is below every ballot. */
function isBelow(record: Uint8Array | undefined, ballot: Uint8Array): boolean {
  return (
    record === undefined || compareBytesAt(record, VERSION_OFFSET, ballot, 0, VERSION_BYTES) < 0
  );
}

/**
 * If the other replica has a ballot lease that rejects `record`, returns the last ballot of that
 * lease. The damaged record may have had the same lease.
 */
function findRejectingLease(
  response: ReadResponse,
  record: Uint8Array | undefined,
): Uint8Array | undefined {
  if (response.kind !== 'found' || record === undefined) return undefined;
  const { header } = response;
  const isRejected = compareRecords(record, header) > 0 && leaseRefuses(header, record);
  return isRejected ? encodeLastLeasedBallot(header) : undefined;
}

/**
 * Chooses the replacement for a damaged record from the responses of enough other replicas. Returns
 * undefined if the key should have no record.
 *
 * As in reads, an absent key can win over a record. Suppose that n2 has no record and a horizon of
 * 10, and n3 has a record of version 7. Then n2 may have dropped a newer tombstone, so n3's record
 * counts as deleted. But if n3's horizon has also reached 10, the record is live.
 */
export function chooseReplacement(responses: readonly ReadResponse[]): Uint8Array | undefined {
  let absentUpTo: Uint8Array = NO_HORIZON;
  for (const response of responses) {
    if (response.kind !== 'absent') continue;
    const { horizon = NO_HORIZON } = response;
    if (compareHorizons(horizon, absentUpTo) > 0) absentUpTo = horizon;
  }
  let newest: Uint8Array | undefined;
  for (const response of responses) {
    if (response.kind !== 'found') continue;
    const { record, horizon = NO_HORIZON } = response;
    if (record === undefined) continue;
    const isDeleted = isAtOrBelow(record, absentUpTo) && compareHorizons(horizon, absentUpTo) < 0;
    if (!isDeleted && (newest === undefined || compareRecords(record, newest) > 0)) newest = record;
  }
  return newest;
}
