import {
  compareVersions,
  formatVersion,
  parseVersion,
  type Version,
} from '../../../src/core/records/version.js';
import {
  changedVersionOf,
  decodeRecord,
  formatDigest,
  versionOf,
} from '../../../src/core/records/record.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import { DEFAULT_LIMITS, DEFAULT_MAX_DRIFT_MS } from '../../../src/core/limits.js';
import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { PARTITION_SET_BYTES } from '../../../src/core/cluster/partition-set.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import { Trees } from '../../../src/replica/merkle/trees.js';
import type { CommitProgress } from '../../../src/io/messages/peer-rpcs.js';
import {
  CLUSTER_KEY,
  COMMIT_COUNTER_KEY,
  INCARNATION_KEY,
  PEERS_KEY,
  SERVING_STATE_KEY,
  unseal,
} from '../../../src/replica/store/meta.js';
import { isAhead, PeerMemory } from '../../../src/replica/membership/peer-memory.js';
import { ALL_HINTS, ALL_RECORDS, recordKey, userKeyOf } from '../../../src/replica/store/layout.js';
import { answeredIn } from '../../unit/core/answered-in.js';
import { MemberWatch } from '../../features/membership/member-watch.js';
import { AccessLaw } from '../check/access-law.js';
import { checkEqual } from '../check/equal.js';
import {
  laterOf,
  type Evidence,
  type NodeStamp,
  type ReplicaPlace,
  type StoredRecord,
  type Violation,
} from '../check/evidence.js';
import { SimClient } from '../clients/client.js';
import { Copies, FORMER_ADDRESS } from './copies.js';
import type { Defect } from '../defects/defect.js';
import { SimDisk } from './disk.js';
import { Kernel } from './kernel.js';
import { Network } from './network.js';
import { HorizonWatch } from '../check/horizon-watch.js';
import { CounterWatch } from '../check/counter-watch.js';
import { OneKey } from '../clients/one-key.js';
import { WeakWrites } from '../clients/weak-writes.js';
import { WritePairs } from '../clients/write-pairs.js';
import { Pipelines } from '../clients/pipelines.js';
import { LockWatch } from '../check/lock-watch.js';
import { SimNode } from './node.js';
import { MachineClock, START_WALL_MS } from './process.js';
import { tokenOf } from '../clients/recorded-client.js';
import { Recorder } from '../clients/recorder.js';
import { staysInRegion } from './regions.js';
import { createStream, type Stream } from './seed.js';
import type { Shape } from './shape.js';
import { textOf, type SortedEntries } from './sorted-entries.js';
import { Strangers } from './strangers.js';
import type { Trace } from './trace.js';
import { TRANSACTION_WORKLOADS, WORKLOADS, type WorkloadName } from '../clients/workload.js';
import { RecordedTransactions } from '../../features/transactions/recorded-transactions.js';
import { CALLBACK_KEYS, TRANSFER_KEYS } from '../../features/transactions/transfers.js';
import type { StoredServingState } from '../../../src/replica/folder/data-folder.js';
import type { StoredIdentity } from '../../../src/replica/folder/stored-identity.js';

/** How often a backup of every disk is made, for the fault that puts an old one back. */
const BACKUP_MS = 5_000;

/** A fault in progress that replaces a node's disk with an empty or an older one. */
interface DataLoss {
  readonly node: SimNode;
  /** The incarnation on the replacement disk. Undefined if that disk is empty. */
  readonly incarnation: Uint8Array | undefined;
  /** Whether the disk has been replaced yet. */
  isDiskReplaced: boolean;
}

/** A cluster and its clients, built from one seed, with the facts that the checker needs. */
export class World {
  readonly shape: Shape;
  readonly kernel: Kernel;
  readonly network: Network;
  readonly recorder: Recorder;
  readonly nodes: SimNode[];
  readonly defect: Defect | undefined;
  /** Another cluster, for the fault that mixes up their addresses. */
  readonly strangers = new Strangers(this);
  readonly copies = new Copies(this);
  /** The clients that are running. */
  readonly clients: SimClient[] = [];
  /** Failures that no specific law covers. They are reported as `clean-run`. */
  readonly problems: string[] = [];
  readonly access = new AccessLaw(this);
  readonly transactions = new RecordedTransactions(() => this.kernel.nowMs);
  readonly locks = new LockWatch((text) => this.problem(text));
  readonly counters = new CounterWatch(
    () => this.kernel.nowMs,
    (text) => this.problem(text),
  );
  readonly pipelines = new Pipelines();
  readonly writePairs = new WritePairs();
  readonly weakWrites = new WeakWrites();
  readonly oneKey = new OneKey(() => this.kernel.nowMs);
  /** False once a clock has been further off than is allowed. */
  clocksSane = true;
  /** Whether any disk was emptied, or restored to an older state. */
  forgot = false;
  #dataLoss: DataLoss | undefined;
  /** When the faults ended; what clients do after that proves little. */
  healedMs = Number.POSITIVE_INFINITY;
  /** Violations that were found during the run, and not in its history afterwards. */
  readonly broken: Violation[] = [];
  /** The time from which no effect of a fault is left. */
  settledMs = Number.POSITIVE_INFINITY;
  /** Shared by the budgets of all nodes. */
  readonly #channelLimits;
  #isRunning = true;
  #tokens = 0;
  #clientsMade = 0;
  readonly members: MemberWatch;
  readonly #clocks: MachineClock[];
  readonly #hosts: ReadonlyMap<string, number>;

  readonly #stored = new Map<string, StoredRecord>();
  readonly #stampsOf = new Map<string, string>();
  /** The highest version that each node has removed from its disk, by node and key. */
  readonly #dropped = new Map<string, string>();
  readonly #nodeStamps: NodeStamp[] = [];
  /** How many disks each node has lost. */
  readonly #disksLost = new Map<string, number>();
  readonly #horizons: HorizonWatch;
  /** The hash tree errors that scrubs found on undamaged disks. */
  readonly #scrubErrors: string[] = [];
  readonly #backups = new Map<SimNode, SortedEntries[]>();
  readonly #workloads: readonly WorkloadName[];
  /**
   * The version of each record in which a bit was flipped, by store key. Each key is damaged on at
   * most one node.
   */
  readonly #damage = new Map<string, Version>();

  constructor(
    shape: Shape,
    trace: Trace,
    workloads: readonly WorkloadName[],
    defect: Defect | undefined,
  ) {
    const { seed, members, tempo } = shape;
    this.shape = shape;
    this.defect = defect;
    this.#workloads = workloads;
    this.kernel = new Kernel(trace);
    this.recorder = new Recorder(this.kernel, trace);
    const machines = members.length + shape.clients + shape.spares;
    this.network = new Network(this.kernel, createStream(seed, 'network'), machines, tempo);
    this.#channelLimits = shape.channelLimits && { ...shape.channelLimits };
    this.network.windowBytes = shape.channelLimits?.windowBytes;
    this.members = new MemberWatch(this);
    this.#horizons = new HorizonWatch({
      keys: shape.keys,
      partitionOf: (key) => this.members.partitionOf(key),
      replicasOf: (key) => this.members.holdersOf(key),
      diskOf: (id) => this.nodes.find((node) => node.id === id)?.disk,
    });
    this.#clocks = this.#makeClocks(machines, createStream(seed, 'clocks'));
    const hostAt = (at: number): number => (at < members.length ? at : at + shape.clients);
    const all = this.members.machines;
    this.#hosts = new Map(all.map(({ address }, at) => [address, hostAt(at)]));
    this.nodes = all.map((member, at) => this.#makeNode(member, hostAt(at)));
  }

  /** The indexes of all machines in the network: nodes, then clients, then spare nodes. */
  hosts(): number[] {
    return this.#clocks.map((_, host) => host);
  }

  clockOf(host: number): MachineClock {
    return this.#clocks[host] as MachineClock;
  }

  hostOf(address: string): number | undefined {
    return this.#hosts.get(address) ?? this.copies.hostOf(address);
  }

  /** A value that nobody has written before. */
  nextToken(): string {
    return `v${this.#tokens++}`;
  }

  problem(text: string): void {
    this.problems.push(`at ${this.kernel.nowMs.toFixed(3)} ms: ${text}`);
  }

  /** Starts a client on the machine `host`, and resolves when it is connected. */
  async addClient(host: number, members = this.shape.members): Promise<SimClient> {
    const name = `c${++this.#clientsMade}`;
    const client = new SimClient(this, name, host, createStream(this.shape.seed, name));
    this.clients.push(client);
    await client.connect(members);
    return client;
  }

  /** Chooses a workload for the client, and starts it. */
  startWorkload(client: SimClient): void {
    const name = this.#workloadOf(client);
    client.process.say(`works on ${name}`);
    client.done = WORKLOADS[name](client, this.shape, () => this.#isRunning);
  }

  #workloadOf({ process: { host }, stream }: SimClient): WorkloadName {
    if (this.shape.favorsTransactions) return stream.pick(TRANSACTION_WORKLOADS);
    if (staysInRegion(this.shape, host)) return 'regional';
    if (this.shape.channelLimits !== undefined && host % 3 === 0) return 'large-values';
    return stream.pick(this.#workloads);
  }

  /** Starts a new client on the machine of a dead one, and gives it a workload once it connects. */
  replaceClient(dead: SimClient): void {
    const at = this.clients.indexOf(dead);
    if (at >= 0) this.clients.splice(at, 1);
    void this.#newClient(dead.process.host);
  }

  async #newClient(host: number): Promise<void> {
    const client = await this.addClient(host);
    if (this.#isRunning) this.startWorkload(client);
  }

  /** Stops new requests. Those in flight have deadlines, and must end within `limitMs`. */
  async stopClients(limitMs: number): Promise<void> {
    this.#isRunning = false;
    const busy = new Set(this.clients);
    const ended = this.clients.map(async (client) => {
      await client.done;
      busy.delete(client);
    });
    await Promise.race([Promise.all(ended), this.kernel.sleep(limitMs)]);
    for (const { name } of busy) {
      this.problem(`${name} still waits for an answer ${limitMs} ms after it was to stop`);
    }
  }

  /** Ends every fault: repairs links, disks and clocks, and restarts or resumes every process. */
  heal(stream: Stream): void {
    this.healedMs = this.kernel.nowMs;
    this.network.heal();
    // With the tight limits, a client that reads the largest pages would be evicted every time.
    if (this.#channelLimits) this.#channelLimits.bufferBytes = SMALL_MEMORY.bufferBytes;
    this.strangers.end();
    for (const clock of this.#clocks) {
      clock.setSkew(stream.between(-this.shape.skewMs, this.shape.skewMs));
      clock.setRate(1);
    }
    for (const { process } of this.clients) {
      process.afterEvents(0, () => {});
      process.resume();
    }
    const dead = this.clients.filter(({ process }) => !process.alive);
    for (const client of dead) this.replaceClient(client);
    for (const node of this.nodes) {
      node.disk.slowness = 1;
      node.disk.hangs = 'nothing';
      node.disk.full = false;
      node.disk.failureChance = 0;
      node.process?.afterEvents(0, () => {});
      node.resume();
      node.start();
    }
  }

  /** The node that is losing its data, until it serves again in a new incarnation. */
  get nodeLosingData(): SimNode | undefined {
    const replica = this.#dataLoss?.node.node?.replica;
    // Before the disk is replaced, another fault may restart the node. That is not a recovery.
    if (
      this.#dataLoss?.isDiskReplaced === true &&
      replica !== undefined &&
      this.members.hasRecovered(replica)
    ) {
      const incarnation = Buffer.from(replica.incarnation);
      if (!incarnation.equals(this.#dataLoss.incarnation ?? Buffer.alloc(0)))
        this.#dataLoss = undefined;
    }
    return this.#dataLoss?.node;
  }

  /** Records that the node's disk will be replaced with `disk`. */
  beginDataLoss(node: SimNode, disk: SortedEntries): void {
    this.forgot = true;
    this.#dataLoss = { node, incarnation: progressOn(disk)?.incarnation, isDiskReplaced: false };
  }

  /** Records that the node's disk has been replaced. */
  onDiskReplaced(node: SimNode): void {
    this.#disksLost.set(node.id, (this.#disksLost.get(node.id) ?? 0) + 1);
    if (this.#dataLoss?.node === node) this.#dataLoss.isDiskReplaced = true;
  }

  /** Keeps making backups of the disks for as long as the run lasts. */
  backUp(): void {
    for (const node of this.nodes) {
      const backups = this.#backups.get(node) ?? [];
      backups.push(node.disk.backup());
      this.#backups.set(node, backups);
    }
    this.kernel.schedule(BACKUP_MS, undefined, () => {
      if (this.#isRunning) this.backUp();
    });
  }

  /**
   * Picks a backup of the node's disk that all other nodes would recognize as outdated, if there is
   * one. With `isFormer`, the backup must also be of an earlier incarnation.
   */
  olderBackupOf(node: SimNode, stream: Stream, isFormer = false): SortedEntries | undefined {
    const backups = (this.#backups.get(node) ?? []).filter(
      (backup) => !isFormer || incarnationOn(backup) !== incarnationOn(node.disk.backup()),
    );
    const older = backups.filter((backup) => this.isKnownOlder(node, backup));
    const backup = older.length === 0 ? undefined : stream.pick(older);
    return backup && this.#isRecognizable(node, backup) ? backup : undefined;
  }

  /**
   * Whether a copy with this disk counts as a replaced machine, which may take the member's place.
   */
  looksLikeReplacement(disk: SortedEntries): boolean {
    const stored = metaOn(disk, SERVING_STATE_KEY);
    return (
      stored !== undefined &&
      (JSON.parse(String(stored)) as StoredServingState).state === 'refilling'
    );
  }

  /**
   * A backup from before the members agreed on an identity knows its cluster only by their
   * incarnations. If all of these have ended since, it is rightly taken for that of another
   * cluster.
   */
  #isRecognizable(node: SimNode, disk: SortedEntries): boolean {
    const stored = metaOn(disk, CLUSTER_KEY);
    if (stored && (JSON.parse(String(stored)) as StoredIdentity).identity !== '') return true;
    const memory = new PeerMemory(node.id, metaOn(disk, PEERS_KEY));
    return this.members.nodes.some((other) => {
      const then = other === node ? progressOn(disk) : memory.of(other.id);
      const now = progressOn(other.disk.backup());
      return then === undefined || (now && Buffer.compare(then.incarnation, now.incarnation) === 0);
    });
  }

  /**
   * Whether every other node would recognize this disk as outdated. A node can do so once it has
   * heard from the disk's owner for two rounds of gossip after the backup. Any other node would
   * count the owner's responses toward quorums, until a better informed node corrected it.
   */
  isKnownOlder(node: SimNode, disk: SortedEntries): boolean {
    const made = progressOn(disk);
    if (made === undefined) return false;
    return this.members.nodes.every((other) => {
      if (other === node) return true;
      const memory = new PeerMemory(other.id, metaOn(other.disk.backup(), PEERS_KEY));
      const remembered = memory.of(node.id);
      return remembered !== undefined && isAhead(remembered, made);
    });
  }

  /** How many replicas of the key, in `zone` if given, have this version or a newer one on disk. */
  holders(key: string, version: string, zone?: string): number | undefined {
    // During a member change, the world cannot tell which replicas were counted.
    if (this.members.hasChanged) return undefined;
    const storeKey = recordKey(Buffer.from(key));
    const least = parseVersion(version) as Version;
    const damage = this.#damage.get(nameOf(storeKey));
    let count = 0;
    for (const place of this.replicasOf(key)) {
      if (zone !== undefined && place.zone !== zone) continue;
      const node = this.nodes.find(({ id }) => id === place.node) as SimNode;
      const record = node.disk.holds(storeKey);
      // A damaged copy counts as what it was: it was sound when its write was acknowledged.
      const flipped = node.disk.isFlipped(storeKey) ? damage : undefined;
      const held = flipped ?? (record === undefined ? undefined : versionOf(record));
      // This node's disk is being replaced, so assume that the lost disk had the write.
      if (node === this.nodeLosingData) {
        count++;
        continue;
      }
      const dropped = this.#dropped.get(`${place.node}/${key}`) ?? '';
      if (held === undefined ? dropped >= version : compareVersions(held, least) >= 0) count++;
    }
    return count;
  }

  isDamaged(storeKey: Uint8Array): boolean {
    return this.#damage.has(nameOf(storeKey));
  }

  /** Records that a bit of the record was flipped. */
  onDamage(storeKey: Uint8Array, record: Uint8Array): void {
    this.#damage.set(nameOf(storeKey), versionOf(record));
  }

  replicasOf(key: string): readonly ReplicaPlace[] {
    return this.members.replicasOf(key);
  }

  /** Keys that some replica holds in a form it cannot read. */
  damagedKeys(): Set<string> {
    return new Set(
      this.nodes.flatMap(({ disk }) =>
        disk.flippedKeys().map((storeKey) => Buffer.from(userKeyOf(storeKey)).toString()),
      ),
    );
  }

  /** Whether a replica abstains on some key, because its damaged record is not repaired yet. */
  isAbstaining(): boolean {
    const abstaining = this.nodes.flatMap(({ node }) => node?.replica.corruptKeys ?? []);
    return this.damagedKeys().size + abstaining.length > 0;
  }

  /**
   * Describes how the disks still differ. Empty if all replicas are equal and no hints are left.
   */
  disagreement(): string {
    // A replica can list a key as damaged although its disk is intact again.
    const listed = this.members.nodes
      .flatMap(({ node }) => node?.replica.corruptKeys ?? [])
      .map(({ key }) => Buffer.from(key).toString());
    // A record of which there is no other copy stays as it is.
    const damaged = [...new Set([...this.damagedKeys(), ...listed])].filter(
      (key) => this.replicasOf(key).length > 1,
    );
    if (damaged.length > 0) return `damaged: ${damaged.join(' ')}`;
    const keys = [...this.shape.keys, ...TRANSFER_KEYS, ...CALLBACK_KEYS, ...this.weakWrites.keys];
    const [unequal] = checkEqual({ ...this.evidence(), keys });
    if (unequal !== undefined) return `${unequal.key}: ${unequal.problem}`;
    for (const { id, disk } of this.members.nodes) {
      const [hint] = disk.entries(ALL_HINTS);
      if (hint !== undefined) return `${id} keeps a hint: ${nameOf(hint[0])}`;
    }
    return this.#wrongTrees()[0] ?? '';
  }

  /** Asks every node whether its scrub found trees that were wrong. */
  async collectScrubErrors(): Promise<void> {
    if (this.#damage.size > 0) return;
    for (const { id, node } of this.nodes) {
      const differed = (await node?.replica.status())?.treesDiffered ?? 0;
      if (differed > 0)
        this.#scrubErrors.push(`${id}: the scrub had to repair ${differed} segments`);
    }
  }

  #wrongTrees(): string[] {
    const all = new Uint8Array(PARTITION_SET_BYTES).fill(0xff);
    return this.nodes.flatMap(({ id, node, disk }) => {
      const trees = node?.replica.trees;
      if (trees?.ready !== true || disk.flippedKeys().length > 0) return [];
      const fromDisk = new Trees();
      for (const [storeKey, record] of disk.entries(ALL_RECORDS)) {
        fromDisk.replace(hashKey(userKeyOf(storeKey), this.shape.keyGroups), undefined, record);
      }
      const same = Buffer.compare(fromDisk.digests(all), trees.digests(all)) === 0;
      return same ? [] : [`${id}: its trees are not those of its disk`];
    });
  }

  evidence(): Evidence {
    return {
      keys: this.shape.keys,
      roundKeys: this.shape.roundKeys,
      replicasOf: (key) => this.replicasOf(key),
      stored: [...this.#stored.values()],
      stampsOf: this.#stampsOf,
      // A node that was removed need not clean up: its operator deletes its folder.
      copies: new Map(this.members.nodes.map((node) => [node.id, copiesOn(node)])),
      dropped: this.#droppedByKey(),
      everDamaged: new Set([...this.#damage.keys()].map(userKeyNamed)),
      damaged: this.damagedKeys(),
      behindHorizons: this.#horizons.behind,
      wrongTrees: [...this.#wrongTrees(), ...this.#scrubErrors],
      nodeStamps: this.#nodeStamps,
      clocksSane: this.clocksSane,
      settledMs: this.settledMs,
      startWallMs: START_WALL_MS,
      clockErrorMs: Math.max(...this.nodes.map(({ host }) => this.clockOf(host).worstErrorMs)),
      forgot: this.forgot || this.members.hasDeclaredDead,
      ...(this.members.hasChanged && { changed: { declaredDead: this.members.hasDeclaredDead } }),
    };
  }

  #makeClocks(count: number, stream: Stream): MachineClock[] {
    const { skewMs, driftRate } = this.shape;
    return Array.from(
      { length: count },
      () =>
        new MachineClock(
          this.kernel,
          stream.between(0, 1_000_000),
          stream.between(-skewMs, skewMs),
          1 + stream.between(-driftRate, driftRate),
        ),
    );
  }

  #makeNode({ id, address }: Member, host: number): SimNode {
    const { seed, members, replication } = this.shape;
    const disk = new SimDisk(createStream(seed, `disk ${id}`), this.shape.disk);
    disk.witness = (key, value) => this.#onStored(id, key, value);
    return new SimNode({
      kernel: this.kernel,
      network: this.network,
      disk,
      clock: this.clockOf(host),
      random: createStream(seed, `node ${id}`),
      host,
      identity: {
        cluster: 'simulated',
        node: id,
        address,
        ...(host >= members.length && { clusterId: this.members.clusterId }),
        ...(this.shape.hasCopies && { given: members, seeds: [FORMER_ADDRESS] }),
        members,
        replication,
        keyGroups: this.shape.keyGroups,
        maxDriftMs: DEFAULT_MAX_DRIFT_MS,
        maxValueBytes: DEFAULT_LIMITS.maxValueBytes,
        timing: this.shape.upkeep,
        memory: this.shape.memory,
      },
      hostOf: (at) => this.strangers.wrongHostOf(id, at) ?? this.hostOf(at),
      channelLimits: this.#channelLimits,
      hasAccess: this.shape.hasAccess,
      getsInit: host === 0,
      defect: this.defect,
      onStamp: (version) => {
        const clock = this.clockOf(host);
        this.#nodeStamps.push({
          node: id,
          disk: this.#disksLost.get(id) ?? 0,
          wallMs: clock.wallMs(),
          setBackToMs: clock.takeSetBackToMs(),
          version,
        });
      },
    });
  }

  /** For each key, the highest version that some node has dropped, or that a horizon hides. */
  #droppedByKey(): Map<string, string> {
    const dropped = new Map<string, string>();
    for (const [place, version] of this.#dropped) {
      const key = place.slice(place.indexOf('/') + 1);
      dropped.set(key, laterOf(dropped.get(key) ?? '', version));
    }
    // A tombstone or an expired value below the horizon is no longer read, and is dropped soon.
    for (const {
      key,
      version,
      ballot = version,
      tombstone,
      expiresAtMs,
    } of this.#stored.values()) {
      const horizon = this.#horizons.committedFor(key);
      if (ballot > horizon || !(tombstone || expiresAtMs !== undefined)) continue;
      if (expiresAtMs !== undefined && expiresAtMs > wallMsOf(horizon)) continue;
      dropped.set(key, laterOf(dropped.get(key) ?? '', version));
    }
    return dropped;
  }

  #onDropped(node: string, storeKey: Uint8Array): void {
    const record = this.nodes.find(({ id }) => id === node)?.disk.holds(storeKey);
    if (record === undefined) return;
    if (this.members.hasGivenUp(node, userKeyOf(storeKey))) return;
    const place = `${node}/${Buffer.from(userKeyOf(storeKey)).toString()}`;
    const version = formatVersion(versionOf(record));
    this.#dropped.set(place, laterOf(this.#dropped.get(place) ?? '', version));
    const { trace, nowMs } = this.kernel;
    if (trace.textual) trace.say(nowMs, node, `disk drops ${place} ${version}`);
  }

  /** Law `expiry`: a value may be replaced early only by as much as two clocks have been off. */
  #checkNotLive({ node, key, tombstone, expiresAtMs }: StoredRecord): void {
    if (!tombstone || expiresAtMs === undefined) return;
    const errorsMs = this.nodes.map(({ host }) => this.clockOf(host).worstErrorMs);
    const [, secondWorstMs = 0] = errorsMs.sort((a, b) => b - a);
    const earlyMs = expiresAtMs - START_WALL_MS - this.kernel.nowMs;
    if (earlyMs <= secondWorstMs) return;
    const problem = `${node} replaced a value ${earlyMs.toFixed(1)} ms before its expiry`;
    this.broken.push({ law: 'expiry', key, problem, entries: [] });
  }

  #onStored(node: string, storeKey: Uint8Array, value: Uint8Array | undefined): void {
    this.#horizons.onStored(node, storeKey, value);
    this.members.onStored(node, storeKey, value);
    if (storeKey[0] !== ALL_RECORDS.gte[0]) return;
    if (value === undefined) {
      this.#onDropped(node, storeKey);
      return;
    }
    const record = storedRecord(node, storeKey, value);
    const { trace, nowMs } = this.kernel;
    if (trace.textual) trace.say(nowMs, node, `disk has ${record.key} ${record.version}`);
    const name = `${record.key}@${record.version}@${record.digest}`;
    if (this.#stored.has(name)) return;
    const { ballot, tombstone, version } = record;
    this.#checkNotLive(record);
    const isAbsence =
      ballot !== undefined &&
      tombstone &&
      (wallMsOf(version) === 0 || this.#horizons.committed.has(version));
    this.#stored.set(name, { ...record, isAbsence });
    const stamp = stampIn(value);
    if (stamp !== undefined) this.#stampsOf.set(`${record.key}@${record.version}`, stamp);
  }
}

function metaOn(disk: SortedEntries, key: Uint8Array): Uint8Array | undefined {
  const sealed = disk.get(textOf(key));
  return sealed === undefined ? undefined : unseal(key, sealed);
}

/** The incarnation and the progress that a disk records. Undefined if it is empty. */
function progressOn(disk: SortedEntries): CommitProgress | undefined {
  const incarnation = metaOn(disk, INCARNATION_KEY);
  if (incarnation === undefined) return undefined;
  const counter = metaOn(disk, COMMIT_COUNTER_KEY);
  return {
    incarnation,
    commitCounter: counter === undefined ? 0 : Buffer.from(counter).readUIntBE(0, 6),
  };
}

function incarnationOn(disk: SortedEntries): string | undefined {
  return progressOn(disk)?.incarnation.join();
}

function nameOf(storeKey: Uint8Array): string {
  return Buffer.from(storeKey).toString('latin1');
}

function wallMsOf(version: string): number {
  return parseVersion(version)?.wallMs ?? 0;
}

function userKeyNamed(name: string): string {
  return Buffer.from(userKeyOf(Buffer.from(name, 'latin1'))).toString();
}

function copiesOn(node: SimNode): ReadonlyMap<string, StoredRecord> {
  const copies = new Map<string, StoredRecord>();
  for (const [storeKey, value] of node.disk.entries(ALL_RECORDS)) {
    if (node.disk.isFlipped(storeKey)) continue;
    const record = storedRecord(node.id, storeKey, value);
    copies.set(record.key, record);
  }
  return copies;
}

/**
 * The stamp of the write that gave the record its value, if the write took effect at another
 * version and the record remembers it.
 */
function stampIn(record: Uint8Array): string | undefined {
  const dedupTable = decodeRecord(record)?.dedupTable;
  if (dedupTable === undefined) return undefined;
  const changed = changedVersionOf(record);
  const request = answeredIn(dedupTable).find(
    ({ result, version }) =>
      result === RESULT_CODES.applied && compareVersions(version, changed) === 0,
  );
  return request && formatVersion(request.id);
}

function storedRecord(node: string, storeKey: Uint8Array, value: Uint8Array): StoredRecord {
  const fields = decodeRecord(value);
  return {
    node,
    key: Buffer.from(userKeyOf(storeKey)).toString(),
    version: formatVersion(changedVersionOf(value)),
    ...(fields?.dedupTable === undefined ? {} : { ballot: formatVersion(versionOf(value)) }),
    digest: formatDigest(value),
    tombstone: fields?.tombstone ?? false,
    ...(fields?.expiresAtMs === undefined ? {} : { expiresAtMs: fields.expiresAtMs }),
    value:
      fields === undefined || fields.tombstone
        ? undefined
        : tokenOf(Buffer.from(fields.value).toString()),
  };
}
