import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../src/core/errors.js';
import { leadsTo, type MemberChange } from '../../src/core/members/member-change.js';
import { firstList, MEMBER_LIST } from '../../src/core/members/member-list.js';
import type { ChangeBegun, ChangeProgress } from '../../src/io/messages/member-rpcs.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import { withNode } from './node-reports.js';
import type { Settings } from '../options/settings.js';

const PAUSE_MS = 100;
/** Nodes may restart during a change. If none answers for this long, the command gives up. */
const GIVE_UP_MS = 30_000;
/** A node waits for silent members and for new nodes before it answers. */
const LEAST_TIMEOUT_MS = 10_000;

type Reach = Pick<Settings, 'endpoints' | 'timeoutMs' | 'identity'>;

export interface ChangeWatcher {
  /** Awaited before each request to begin the change. */
  beforeBegin?(): Promise<unknown>;
  onBegun?(begun: ChangeBegun): void;
  onProgress?(progress: ChangeProgress): void;
}

/** Talks to whichever member answers, while members come and go. */
export class ChangeClient {
  readonly #endpoints: Set<string>;

  constructor(private readonly reach: Reach) {
    this.#endpoints = new Set(reach.endpoints);
  }

  begin(change: MemberChange, dryRun = false): Promise<ChangeBegun> {
    return this.#ask((node) => node.changeMembers(change, dryRun));
  }

  /** Resolves when the change is over. Rejects with a KvError, also if somebody has aborted it. */
  async carryOut(change: MemberChange, watcher: ChangeWatcher = {}): Promise<ChangeProgress> {
    for (;;) {
      await watcher.beforeBegin?.();
      const begun = await this.begin(change);
      watcher.onBegun?.(begun);
      const end = await this.untilOver(begun.listVersion, watcher);
      if (begun.again) continue;
      if (leadsTo(firstList(end), change)) return end;
      throw new KvError('REFUSED', 'the change was aborted, or undone by a later one', {
        advice: 'See `kvctl cluster members`.',
      });
    }
  }

  /** With `once`, a member's current report. Otherwise follows the change, and returns the last. */
  async progress(once: boolean, watcher: ChangeWatcher = {}): Promise<ChangeProgress> {
    let last: ChangeProgress | undefined;
    await this.#ask((node) =>
      node.followChange((progress) => {
        last = progress;
        for (const { address } of progress.members) this.#endpoints.add(address);
        watcher.onProgress?.(progress);
      }, once),
    );
    return last as ChangeProgress;
  }

  async untilOver(listVersion: number, watcher: ChangeWatcher = {}): Promise<ChangeProgress> {
    let heardMs = performance.now();
    const onProgress = (progress: ChangeProgress): void => {
      heardMs = performance.now();
      watcher.onProgress?.(progress);
    };
    for (;;) {
      try {
        const last = await this.progress(false, { onProgress });
        if (last.listVersion >= listVersion && last.step === 'none') return last;
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        if (!error.retryable || performance.now() - heardMs > GIVE_UP_MS) {
          throw new KvError(error.code, error.message, {
            outcome: 'unknown',
            advice: 'The change continues without this command. See `kvctl cluster changes`.',
          });
        }
      }
      await sleep(PAUSE_MS);
    }
  }

  async #ask<T>(use: (node: UnaryClient) => Promise<T>): Promise<T> {
    const reach = { ...this.reach, timeoutMs: Math.max(this.reach.timeoutMs, LEAST_TIMEOUT_MS) };
    let failure: KvError | undefined;
    for (const endpoint of this.#endpoints) {
      try {
        await withNode(endpoint, this.reach, async (node) => {
          const { members, knows = [], nodeId } = await node.describe();
          for (const { address } of members) this.#endpoints.add(address);
          if (knows.includes(MEMBER_LIST)) return;
          throw new KvError(
            'NOT_SUPPORTED',
            `the release on ${nodeId} cannot follow a member change`,
            { advice: `Nothing was changed. Upgrade ${nodeId} first.` },
          );
        });
        return await withNode(endpoint, reach, use);
      } catch (error) {
        if (!(error instanceof KvError) || !error.retryable) throw error;
        if (failure === undefined || weightOf(error) > weightOf(failure)) failure = error;
      }
    }
    throw failure as KvError;
  }
}

/** Ranks failures for the report: an unknown outcome first, then no quorum, then all others. */
function weightOf({ outcome, code }: KvError): number {
  return outcome === 'unknown' ? 2 : Number(code === 'NO_QUORUM');
}
