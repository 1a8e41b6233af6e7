import { backUp, type BackupJob } from '../../../cli/commands/backup/backup-run.js';
import {
  openChain,
  readChain,
  removeOldChains,
  type BackupChain,
} from '../../../cli/commands/backup/chain.js';
import type { BackupLine } from '../../../cli/commands/backup/file-format.js';
import { latin1ToKey } from '../../../cli/commands/backup/key-merge.js';
import { CommandFailure } from '../../../cli/output/failure.js';
import { jsonToBytes } from '../../../cli/output/byte-text.js';
import { bytesCodec } from '../../../src/client/api/codecs/codec.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { Snapshot } from '../../../src/client/keys/bulk/snapshot.js';
import { KvError } from '../../../src/core/errors.js';
import { formatVersion } from '../../../src/core/records/version.js';
import { checkBackup, type Saved, type Taken } from '../../sim/check/backups.js';
import type { Evidence, Violation } from '../../sim/check/evidence.js';
import type { Defect } from '../../sim/defects/defect.js';
import type { History } from '../../sim/clients/history.js';
import { tokenOf } from '../../sim/clients/recorded-client.js';
import { createStream } from '../../sim/world/seed.js';
import type { World } from '../../sim/world/world.js';
import { connectTo } from '../watch/sim-watcher.js';
import { MemoryFolder } from './memory-folder.js';
import { holdSnapshotVia, onQuietCluster, restoreInto } from './quiet-cluster.js';
import type { Law } from '../../sim/check/laws.js';
import { toLatin1 } from '../../../src/core/bytes.js';

/** A planted defect that can also wrap kvctl's snapshot, its chain, and the target of a restore. */
export interface BackupDefect extends Defect {
  snapshot?(snapshot: Snapshot): Snapshot;
  chain?(chain: BackupChain): BackupChain;
  target?(kv: Kv<Uint8Array>, lines: readonly BackupLine[]): Kv<Uint8Array>;
}

const KILLED = new Error('kvctl was killed');
const DONE_WITHIN_MS = 60_000;

/** Makes backups of a simulated cluster with the code of `kvctl`, and keeps what the laws need. */
export class SimBackups {
  readonly folder = new MemoryFolder();
  readonly taken: Taken[] = [];
  chain: BackupChain = [];
  /** How many values the cluster has sent. */
  fetched = 0;
  #lines: BackupLine[] = [];
  readonly #violations: Violation[] = [];

  constructor(
    private readonly world: World,
    private readonly defect?: BackupDefect,
  ) {}

  /**
   * Makes backups continuously, and kills some. Resolves once a backup completes after the faults
   * have ended.
   */
  async run(): Promise<void> {
    const { world } = this;
    const { kernel } = world;
    const stream = createStream(world.shape.seed, 'backups');
    const kv = await connectTo(world, 'backup', (link, ...call) => link.fetchPage(...call));
    const isHealed = (): boolean => kernel.nowMs >= world.healedMs;
    const onKeys = async (): Promise<void> => {
      if (isHealed()) return;
      if (stream.chance(0.03)) throw KILLED;
      await kernel.sleep(stream.exponential(40));
    };
    for (;;) {
      try {
        await this.take(kv, { onKeys });
        if (isHealed()) break;
      } catch (error) {
        const isCausedByClocks = error instanceof CommandFailure && !world.clocksSane;
        if (
          error !== KILLED &&
          !isCausedByClocks &&
          !(error instanceof KvError && error.retryable)
        ) {
          world.problem(`a backup failed: ${String(error)}`);
        }
        // A file may be from the future, and a damaged record without a copy stays damaged.
        if (isHealed() && (isCausedByClocks || world.isAbstaining())) break;
        if (kernel.nowMs > world.healedMs + DONE_WITHIN_MS) {
          world.problem(`no backup succeeds after the healing: ${String(error)}`);
          break;
        }
        await kernel.sleep(stream.between(100, 500));
      }
    }
    await kv.close();
  }

  async take(
    kv: Kv<string>,
    overrides: Partial<BackupJob> & { onHeld?: () => Promise<unknown> } = {},
  ): Promise<void> {
    const { folder, defect } = this;
    const scanned = new Map<string, string>();
    const again = new Map<string, string>();
    const { name, header } = await backUp({
      folder,
      origin: { cluster: 'simulated', identity: '', prefix: '' },
      fullEvery: 4,
      pieceCharacters: 200,
      note() {},
      async onKeys() {},
      takeSnapshot: async () => {
        scanned.clear();
        again.clear();
        const held = await holdSnapshotVia(kv, 1_000);
        await overrides.onHeld?.();
        const snapshot = this.#recordScans(held, scanned, again);
        return defect?.snapshot?.(snapshot) ?? snapshot;
      },
      ...overrides,
    });
    await removeOldChains(folder, 1);
    this.chain = await openChain(folder, name);
    this.#lines = [];
    try {
      for await (const lines of readChain(defect?.chain?.(this.chain) ?? this.chain))
        this.#lines.push(...lines);
    } catch (error) {
      this.#addViolation('backup-chain', '', String(error));
    }
    const saved = new Map(this.#lines.map((line) => [line.latin1Key, savedOf(line)]));
    // Two majorities may differ in writes that no majority had. The chain may follow either.
    for (const [key, version] of again) {
      if (version === '' && !saved.has(key)) scanned.delete(key);
      else if (version === saved.get(key)?.version) scanned.set(key, version);
    }
    this.taken.push({ snapshotMs: Date.parse(header.at), scanned, saved });
  }

  /** Returns the violations of the laws of snapshots and backups. Call it after the run. */
  async judge(history: History, evidence: Evidence): Promise<Violation[]> {
    const last = this.taken.at(-1);
    if (last !== undefined)
      await this.#restore(last).catch((error: unknown) =>
        this.#addViolation('restore-equal', '', String(error)),
      );
    return [
      ...this.taken.flatMap((one) => checkBackup(one, history, evidence)),
      ...this.#violations,
    ];
  }

  /**
   * Wraps a snapshot to record each key's version: in `scanned` for the first scan, and in `again`
   * for ranges that are read again.
   */
  #recordScans(held: Snapshot, scanned: Map<string, string>, again: Map<string, string>): Snapshot {
    const count = (): number => this.fetched++;
    let scans = 0;
    return {
      ...held,
      async *scan(gte, lt, valuesAfterMs) {
        const versions = scans++ === 0 ? scanned : again;
        for (const name of scanned.keys())
          if (name >= toLatin1(gte) && name < toLatin1(lt)) again.set(name, '');
        for await (const entries of held.scan(gte, lt, valuesAfterMs)) {
          for (const { key, version, value } of entries) {
            versions.set(toLatin1(key), formatVersion(version));
            if (value !== undefined) count();
          }
          yield entries;
        }
      },
    };
  }

  /**
   * Restores the last backup into a cluster of another size, in which each key has been overwritten
   * or deleted, and checks the result.
   */
  #restore({ scanned }: Taken): Promise<void> {
    const { shape, kernel } = this.world;
    const stream = createStream(shape.seed, 'restore');
    const nodes = stream.pick([1, 2, 3, 4].filter((count) => count !== shape.nodes));
    const overrides = { nodes, replication: stream.pick([1, 2, 3]), laterMs: kernel.nowMs };
    return onQuietCluster(overrides, async (sim, kv) => {
      const lasts = ({ expiresAt }: BackupLine) =>
        expiresAt === undefined || Date.parse(expiresAt) > sim.wallMs + DONE_WITHIN_MS;
      // A restore refuses a backup that has no key to put.
      if (!this.#lines.some(lasts)) return;
      const bytes = kv.withCodec(bytesCodec);
      const names = new Set(this.taken.flatMap((one) => [...one.scanned.keys()]));
      await Promise.all(
        [...names]
          .map(latin1ToKey)
          .map((key) => (stream.chance(0.5) ? kv.put(key, 'since') : kv.delete(key))),
      );
      const target = this.defect?.target?.(bytes, this.#lines) ?? bytes;
      await restoreInto(kv, this.chain, { kv: target, onConflict: 'replace' });
      const { written } = await restoreInto(kv, this.chain);
      if (written > 0) this.#addViolation('restore-equal', '', 'a second restore has written');
      const found = new Map<string, string>();
      for await (const { key, value, expiresAtMs } of bytes.scan()) {
        found.set(toLatin1(key), `${toLatin1(value)} ${expiresAtMs ?? Infinity}`);
        if (!scanned.has(toLatin1(key)))
          this.#addViolation('restore-equal', toLatin1(key), 'a deleted key is back');
      }
      for (const { latin1Key, value, expiresAt } of this.#lines) {
        const endMs = expiresAt === undefined ? Infinity : Date.parse(expiresAt);
        const expected = `${toLatin1(jsonToBytes(value) as Uint8Array)} ${endMs}`;
        if (endMs > sim.wallMs && found.get(latin1Key) !== expected)
          this.#addViolation('restore-equal', latin1Key, 'it differs');
      }
    });
  }

  #addViolation(law: Law, key: string, problem: string): void {
    this.#violations.push({ law, key, problem, entries: [] });
  }
}

function savedOf({ version, value }: BackupLine): Saved {
  return { version, value: tokenOf(Buffer.from(jsonToBytes(value) as Uint8Array).toString()) };
}
