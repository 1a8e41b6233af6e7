// The client side of a membership change, used by `kvctl cluster add`, `remove` and related
// commands. It asks a member to begin the change and follows the progress. The cluster itself
// carries out the change.

import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../src/core/errors.js';
import { markIfPartial } from '../output/failure.js';
import { includesChange, type MemberChange } from '../../src/core/members/member-change.js';
import { createInitialList } from '../../src/core/members/member-list.js';
import type { MemberChangeStarted, ChangeProgress } from '../../src/io/messages/member-rpcs.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import { withNode } from './node-reports.js';
import type { Settings } from '../options/settings.js';

const RETRY_DELAY_MS = 100;
/** Nodes may restart during a change. If none responds for this long, the command gives up. */
const GIVE_UP_MS = 30_000;
/**
 * The minimum call timeout. Before a node responds, it waits for the other members and the new
 * nodes, which may be down.
 */
const MIN_TIMEOUT_MS = 10_000;

type ConnectionSettings = Pick<Settings, 'endpoints' | 'timeoutMs' | 'identity'>;

export interface ChangeWatcher {
  /** Awaited before each request to begin the change. */
  beforeBegin?(): Promise<unknown>;
  onBegun?(begun: MemberChangeStarted): void;
  onProgress?(progress: ChangeProgress): void;
}

/**
 * Sends membership calls to whichever member responds, and learns new addresses as members join.
 */
export class ChangeClient {
  readonly #endpoints: Set<string>;

  constructor(private readonly settings: ConnectionSettings) {
    this.#endpoints = new Set(settings.endpoints);
  }

  /** Asks the cluster to begin the change, or with `dryRun` only to validate it. */
  begin(change: MemberChange, dryRun = false): Promise<MemberChangeStarted> {
    return this.#callAnyMember((node) => node.changeMembers(change, dryRun));
  }

  /**
   * Begins the change, and resolves when it is complete. Rejects with a KvError if it fails or is
   * aborted.
   */
  async execute(change: MemberChange, watcher: ChangeWatcher = {}): Promise<ChangeProgress> {
    await watcher.beforeBegin?.();
    const begun = await this.begin(change);
    watcher.onBegun?.(begun);
    const finalProgress = await this.waitUntilComplete(begun.listVersion, watcher);
    // `again` means that an earlier change was in progress, and the request only declared a node
    // dead so that it could finish. The requested change has yet to begin.
    if (begun.again)
      return this.execute(change, watcher).catch((error: unknown) => {
        throw markIfPartial(error, /* mayHaveWritten */ true);
      });
    // A change also ends if it is aborted, so check that the final members reflect it.
    // `createInitialList` only wraps them in the type that `includesChange` takes.
    if (includesChange(createInitialList(finalProgress), change)) return finalProgress;
    throw new KvError('REFUSED', 'the change was aborted, or undone by a later one', {
      outcome: 'unknown',
      advice: 'See `kvctl cluster members`.',
    });
  }

  /**
   * If `once` is true, returns a member's current progress report. Otherwise passes each report to
   * `watcher` until the member ends the stream, and returns the last report.
   */
  async fetchProgress(once: boolean, watcher: ChangeWatcher = {}): Promise<ChangeProgress> {
    let last: ChangeProgress | undefined;
    await this.#callAnyMember((node) =>
      node.followChange((progress) => {
        last = progress;
        for (const { address } of progress.members) this.#endpoints.add(address);
        watcher.onProgress?.(progress);
      }, once),
    );
    return last as ChangeProgress;
  }

  /** Waits until the member list has at least this version, and no change is in progress. */
  async waitUntilComplete(
    listVersion: number,
    watcher: ChangeWatcher = {},
  ): Promise<ChangeProgress> {
    let lastResponseMs = performance.now();
    const onProgress = (progress: ChangeProgress): void => {
      lastResponseMs = performance.now();
      watcher.onProgress?.(progress);
    };
    for (;;) {
      try {
        const last = await this.fetchProgress(/* once */ false, { onProgress });
        // The step `none` means that no change is in progress.
        if (last.listVersion >= listVersion && last.step === 'none') return last;
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        if (!error.retryable || performance.now() - lastResponseMs > GIVE_UP_MS) {
          throw new KvError(error.code, error.message, {
            outcome: 'unknown',
            advice: 'The change continues without this command. See `kvctl cluster changes`.',
          });
        }
      }
      await sleep(RETRY_DELAY_MS);
    }
  }

  /**
   * Tries `use` on each known endpoint in turn, until it succeeds or fails with a non-retryable
   * error. If all endpoints fail, throws the most informative failure.
   */
  async #callAnyMember<T>(use: (node: UnaryClient) => Promise<T>): Promise<T> {
    const longTimeoutSettings = {
      ...this.settings,
      timeoutMs: Math.max(this.settings.timeoutMs, MIN_TIMEOUT_MS),
    };
    let failure: KvError | undefined;
    for (const endpoint of this.#endpoints) {
      try {
        // First check, with the normal timeout, that the node responds.
        const { members } = await withNode(endpoint, this.settings, (node) => node.describe());
        for (const { address } of members) this.#endpoints.add(address);
        return await withNode(endpoint, longTimeoutSettings, use);
      } catch (error) {
        // If the call to an earlier endpoint may have taken effect, the error must say so.
        if (!(error instanceof KvError) || !error.retryable)
          throw markIfPartial(error, failure?.outcome === 'unknown');
        if (failure === undefined || rankFailure(error) > rankFailure(failure)) failure = error;
      }
    }
    throw failure as KvError;
  }
}

/** Ranks failures for the report: an unknown outcome first, then no quorum, then all others. */
function rankFailure({ outcome, code }: KvError): number {
  if (outcome === 'unknown') return 2;
  return code === 'NO_QUORUM' ? 1 : 0;
}
