import { NO_BYTES } from '../../core/bytes.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import {
  allPartitions,
  hasPartition,
  type PartitionSet,
} from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import type { RpcResponse, RpcRequest } from '../../io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';
import type { Store } from '../../io/ports/store.js';
import type { RpcServer } from '../rpc-dispatcher.js';
import type { GroupCommit } from '../commit/group-commit.js';
import { catchWriteFailure } from '../failure.js';
import { recordKey } from '../store/layout.js';
import { lookUp } from '../store/lookup.js';
import type { PromisedBallots } from '../paxos/promised-ballots.js';
import { isAtOrAbove, type StoredPromise } from '../paxos/stored-promises.js';
import type { StageTable } from '../stages/stage-table.js';
import type { OpenRecords } from '../paxos/open-records.js';

const MAX_PAGE_KEYS = 2_048;
const MAX_PAGE_BYTES = 192 * 1024;

/**
 * Copies Paxos promises between replicas. A replica that has lost data must recover the promises
 * that it may have made before it votes again. When n1 is rebuilt from n2, rebuild.ts drives these
 * steps:
 *
 * 1. n1 calls {@link suspend}, so that no promise makes it reject a copied record.
 * 2. n1 sends the `promises` RPC to n2. There, `#expireGuards` runs and `#listPage` responds.
 * 3. Once it has the records too, n1 calls {@link adopt} with the fetched promises.
 *
 * The repair of a corrupt record uses the same RPC, and then calls {@link install}.
 */
export class PromiseTransfer {
  readonly #promises: PromisedBallots;

  constructor(
    replica: RpcServer & { readonly promises: PromisedBallots; readonly stages: StageTable },
    private readonly commit: GroupCommit,
    private readonly store: Store,
    readonly openRecords: OpenRecords,
  ) {
    this.#promises = replica.promises;
    replica.registerHandler('promises', async (request) => {
      const { partitions } = request;
      // A rebuild copies only records, not stages. So wait until the stored stages have been
      // released. Stages that are still on their way carry guards, and `#expireGuards` rejects
      // them.
      const failure =
        (await this.#expireGuards(partitions)) ??
        (await replica.stages.whenReleased((stage) => stage.hasKeyIn(partitions)));
      return failure ?? this.#listPage(request);
    });
  }

  /**
   * Invalidates the *guarded accepts* in flight. Such an accept says "n1 has already voted for
   * this", and its receiver n2 adds its own vote to form a majority. If n1 loses its disk before
   * the accept arrives, n2 would count a vote that no longer exists.
   *
   * So n2 calls this before it lists its promises for n1. Afterwards, every guarded accept sent so
   * far is either on n2's disk, where n1 will find it, or will be rejected. Returns a failure if a
   * failed sync leaves that uncertain.
   */
  async #expireGuards(partitions: PartitionSet): Promise<ReplicaFailure | undefined> {
    const { commit } = this;
    commit.guards.expire(partitions, commit.commitCounter);
    if (!commit.guards.isAnyUnsynced) return undefined;
    // A guarded accept has passed its check, but is not on disk yet. An empty exclusive task
    // resolves once the batch in flight is on disk.
    return catchWriteFailure(commit.runExclusive(async () => undefined));
  }

  /** Returns one page of the promises for the keys after `after`. */
  #listPage({ partitions, after }: RpcRequest<'promises'>): RpcResponse<'promises'> {
    const keys: Uint8Array[] = [];
    const ballots: Uint8Array[] = [];
    let bytes = 0;
    for (const { key, ballot } of this.#promises.listSorted(partitions, after)) {
      bytes += key.length + ballot.length;
      if (keys.length === MAX_PAGE_KEYS || (bytes > MAX_PAGE_BYTES && keys.length > 0)) {
        return { kind: 'reply', keys, ballots, more: true };
      }
      keys.push(key);
      ballots.push(ballot);
    }
    return { kind: 'reply', keys, ballots, more: false };
  }

  /**
   * Stops enforcing promises after a data loss, so that the replica accepts every copied record
   * until {@link adopt} is called. The promises on disk are unchanged.
   */
  suspend(partitions?: PartitionSet): void {
    this.#promises.suspend(partitions);
  }

  /**
   * Enforces the promises fetched from other replicas from now on, together with this replica's
   * own. They are durable when this resolves. Rejects with a KvError.
   *
   * Each promise is compared with the key's record on disk:
   *
   * - If the record has reached the ballot, the promise is no longer needed.
   * - If the record is lower, it may have been copied in while the promise was suspended. It is
   *   marked as *in doubt*: this replica does not count as holding it until a new Paxos round
   *   stores a record. `mayMarkInDoubt` returns false for partitions in which that precaution is
   *   unnecessary.
   */
  async adopt(
    fetched: readonly StoredPromise[],
    mayMarkInDoubt: (partition: number) => boolean = () => true,
    partitions = allPartitions(),
  ): Promise<void> {
    const fetchedInPartitions = fetched.filter(({ key }) =>
      hasPartition(partitions, partitionOf(hashKey(key, this.#promises.keyGroups))),
    );
    // The empty key starts the listing at the first key.
    const candidates = [...this.#promises.listSorted(partitions, NO_BYTES), ...fetchedInPartitions];
    const toInstall: StoredPromise[] = [];
    for (let start = 0; start < candidates.length; start += MAX_PAGE_KEYS) {
      const chunk = candidates.slice(start, start + MAX_PAGE_KEYS);
      const storeKeys = chunk.map(({ key }) => recordKey(key));
      const records = await lookUp(this.store, storeKeys);
      for (const [i, { key, ballot }] of chunk.entries()) {
        const record = records[i];
        if (isAtOrAbove(key, record, ballot)) continue;
        const isInDoubt =
          record !== undefined &&
          mayMarkInDoubt(partitionOf(hashKey(key, this.#promises.keyGroups)));
        toInstall.push({ key, ballot, isInDoubt });
      }
    }
    this.#promises.enforce(partitions);
    await this.install(toInstall);
  }

  /**
   * Installs these promises unconditionally. They are durable when this resolves. Rejects with a
   * KvError.
   */
  async install(toInstall: readonly StoredPromise[]): Promise<void> {
    for (const { key, ballot, isInDoubt } of toInstall) {
      const keyHash = hashKey(key, this.#promises.keyGroups);
      this.#promises.raise(key, keyHash, ballot);
      if (isInDoubt === true) this.#promises.markInDoubt(key, keyHash);
    }
    // The next batch writes all changed promises, so an empty change is enough.
    if (toInstall.length > 0) await this.commit.addToNextBatch(() => {});
  }
}
