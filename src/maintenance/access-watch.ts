// Keeps a node's authorization rules current. The cluster stores its custom roles and revocations
// (client or node certificates that are no longer accepted) under a single key, the access record.
// Each node polls that key, enforces the newest valid version, and saves a copy in its data folder.

import {
  ACCESS_KEY,
  decodeAccessIfValid,
  EMPTY_ACCESS,
  encodeAccess,
  type AccessRecord,
} from '../core/access/access-record.js';
import type { Revocations } from '../core/access/revocations.js';
import { buildRoles, type Roles } from '../core/access/roles.js';
import { toHex } from '../core/bytes.js';
import { changedVersionOf, decodeRecord, encodeRecord } from '../core/records/record.js';
import { formatVersion, parseVersion } from '../core/records/version.js';
import type { NodeResponse } from '../io/messages/link.js';
import type { LocalReplica } from '../replica/local-replica.js';
import { SAVED_ACCESS_KEY } from '../replica/store/meta.js';
import { untilAborted, Loop } from './loop.js';
import type { SystemPorts } from '../io/ports/system-ports.js';

const POLL_INTERVAL_MS = 1_000;
/**
 * The shorter poll interval after startup or a failed read, when a revocation may have been missed.
 */
const RETRY_INTERVAL_MS = 100;
const READ_TIMEOUT_MS = 2_000;

export interface AccessWatchOptions extends Pick<SystemPorts, 'timers' | 'log'> {
  /** Reads the access record at QUORUM. */
  readonly read: () => Promise<NodeResponse>;
  /** The bytes that were last passed to `save`, if the data folder still has them. */
  readonly saved: Uint8Array | undefined;
  /** Resolves when the bytes are synced to the data folder. */
  readonly save: (bytes: Uint8Array) => Promise<unknown>;
  /**
   * `incarnation` is an id that the node changes when it loses data. The array is replaced only
   * then, so incarnations can be compared with `===`.
   */
  readonly replica: { readonly incarnation: Uint8Array };
  readonly revocations: Revocations;
}

/** Creates a node's `AccessWatch`, starting from the rules that are saved in its data folder. */
export async function openAccessWatch(
  replica: LocalReplica,
  revocations: Revocations,
  { clock, timers, log }: SystemPorts,
  read: (key: Uint8Array, deadlineMs: number) => Promise<NodeResponse>,
): Promise<AccessWatch> {
  return new AccessWatch({
    read: () => read(ACCESS_KEY, clock.monotonicMs() + READ_TIMEOUT_MS),
    saved: await replica.loadMeta(SAVED_ACCESS_KEY),
    save: (bytes) => replica.saveMeta(SAVED_ACCESS_KEY, bytes),
    replica,
    revocations,
    timers,
    log,
  });
}

/** The JSON that is stored in the data folder's `access` metadata entry. */
interface SavedAccess {
  /** The incarnation in which the node read the record, in hexadecimal. */
  readonly readIn: string;
  readonly version: string;
  readonly record: string;
}

/**
 * Returns the node's saved copy of the access record if `key` is the access key and that copy is
 * newer than `record`. Otherwise returns `record`. Record repair uses this because losing the
 * access record would readmit revoked identities.
 */
export async function preferSavedAccessRecord(
  replica: LocalReplica,
  key: Uint8Array,
  record: Uint8Array | undefined,
): Promise<Uint8Array | undefined> {
  if (Buffer.compare(key, ACCESS_KEY) !== 0) return record;
  const bytes = await replica.loadMeta(SAVED_ACCESS_KEY);
  if (bytes === undefined) return record;
  const saved = JSON.parse(Buffer.from(bytes).toString()) as SavedAccess;
  // Formatted versions sort as strings, and '' (no record) sorts before all of them.
  if (saved.version <= (record ? formatVersion(changedVersionOf(record)) : '')) return record;
  const version = parseVersion(saved.version);
  return (
    version && encodeRecord(key, { version, tombstone: false, value: Buffer.from(saved.record) })
  );
}

/**
 * Enforces the newest valid access record on this node, and keeps a copy of it in the data folder.
 *
 * A missing, invalid or older record never replaces the current one, so the last known rules still
 * apply without a quorum, even after a restart. A node that is new or has lost data could admit
 * revoked identities, so it has no roles until it has read the record in its current incarnation.
 */
export class AccessWatch extends Loop<AccessWatchOptions> {
  protected readonly name = 'reading the access record';
  #enforcedRecord = EMPTY_ACCESS;
  #roles = buildRoles(EMPTY_ACCESS.roles);
  /** The version of the enforced record, or '' if there is none. Versions sort as strings. */
  version = '';
  /** The incarnation in which the record was last read successfully. */
  #readInIncarnation: Uint8Array | undefined;
  /** Starts as true, so that the first read comes after the short interval. */
  #lastReadFailed = true;
  /** The last version that was found invalid, so that it is logged only once. */
  #invalidVersion = '';
  #saved: SavedAccess | undefined;
  #saving: Promise<void> | undefined;

  constructor(options: AccessWatchOptions) {
    super(options);
    if (options.saved !== undefined) this.#restore(options.saved);
  }

  /**
   * The roles, or undefined while the node does not know the rules. Each change yields a new
   * object.
   */
  get roles(): Roles | undefined {
    return this.#readInIncarnation === this.options.replica.incarnation ? this.#roles : undefined;
  }

  /** The version that would be enforced after a crash. */
  get savedVersion(): string {
    return this.#saved?.version ?? '';
  }

  protected pauseMs(): number {
    return this.#lastReadFailed ? RETRY_INTERVAL_MS : POLL_INTERVAL_MS;
  }

  override async stop(): Promise<void> {
    await super.stop();
    await this.#saving;
  }

  #restore(bytes: Uint8Array): void {
    const saved = JSON.parse(Buffer.from(bytes).toString()) as SavedAccess;
    const record = decodeAccessIfValid(Buffer.from(saved.record));
    if (record === undefined) return;
    const { incarnation } = this.options.replica;
    this.#saved = saved;
    if (saved.readIn === toHex(incarnation)) this.#readInIncarnation = incarnation;
    this.#enforce(record, saved.version);
  }

  protected async work(signal: AbortSignal): Promise<void> {
    const { incarnation } = this.options.replica;
    const { code, record } = await untilAborted(this.options.read(), signal);
    // `code` is the error code of the read, and is undefined on success.
    this.#lastReadFailed = code !== undefined;
    if (code === undefined) {
      if (record !== undefined) this.#enforceIfNewer(record);
      this.#readInIncarnation = incarnation;
    }
    // The save is not awaited, because a hung or full disk must not delay the next revocation.
    this.#saving ??= this.#save().finally(() => (this.#saving = undefined));
  }

  #enforceIfNewer(stored: Uint8Array): void {
    const { log } = this.options;
    const version = formatVersion(changedVersionOf(stored));
    if (version <= this.version || version === this.#invalidVersion) return;
    const fields = decodeRecord(stored);
    const record = fields && decodeAccessIfValid(fields.value);
    if (record === undefined) {
      this.#invalidVersion = version;
      log.warn(
        { event: 'access.invalid', version },
        'the access record is not valid, so the previous rules stay in effect; correct it with kvctl role load, which replaces all roles and revocations with those in its file',
      );
      return;
    }
    this.#enforce(record, version);
    log.info({ event: 'access.changed', version }, 'a new access record is in effect');
  }

  #enforce(record: AccessRecord, version: string): void {
    this.#enforcedRecord = record;
    this.version = version;
    this.#roles = buildRoles(record.roles, this.#roles);
    this.options.revocations.replace(record.revoked);
  }

  async #save(): Promise<void> {
    if (this.#readInIncarnation === undefined) return;
    const readIn = toHex(this.#readInIncarnation);
    const version = this.version;
    if (this.#saved?.readIn === readIn && this.#saved.version === version) return;
    const saved = {
      readIn,
      version,
      record: Buffer.from(encodeAccess(this.#enforcedRecord)).toString(),
    };
    try {
      await this.options.save(Buffer.from(JSON.stringify(saved)));
      this.#saved = saved;
    } catch {
      // The replica reports its own disk failures, and the next poll retries the save.
    }
  }
}
