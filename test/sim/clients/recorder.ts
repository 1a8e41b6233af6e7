import type { Consistency } from '../../../src/core/quorums/consistency.js';
import type { ErrorCode } from '../../../src/core/errors.js';
import { changedVersionOf, versionOf } from '../../../src/core/records/record.js';
import { formatVersion, readVersion } from '../../../src/core/records/version.js';
import type { NodeResponse, NodeCall } from '../../../src/io/messages/link.js';
import type { FoundEntry, HistoryEntry } from './history.js';
import type { LinkWitness } from '../world/linker.js';
import type { Trace } from '../world/trace.js';

/** An operation that has begun, and what its client asked for. */
export interface Started {
  readonly op: HistoryEntry['op'];
  readonly key: string;
  readonly level: Consistency;
  readonly zone: string;
  readonly value?: string;
  readonly minVersion?: string;
  readonly range?: { readonly gte: string; readonly lt: string };
  readonly foreignStamp?: boolean;
  readonly ttlMs?: number;
  readonly expected?: string;
}

export interface Ended {
  readonly status: HistoryEntry['status'];
  readonly code?: ErrorCode;
  readonly value?: string;
  readonly version?: string;
  readonly found?: readonly FoundEntry[];
  readonly holders?: number;
  readonly shadowedBy?: string;
  readonly swapped?: boolean;
}

/** Collects the history entry of an operation in progress. It does not change after the end. */
export class Draft {
  readonly stamps = new Set<string>();
  attempts = 0;
  /**
   * The version in the last successful answer to a get or a LINEARIZABLE write. Empty if it had
   * none.
   */
  answered: string | undefined;
  ended: Ended | undefined;
  endedMs = 0;
  endedOrder = 0;

  constructor(
    readonly index: number,
    readonly process: string,
    readonly started: Started,
    readonly startedMs: number,
    readonly startedOrder: number,
  ) {}
}

/**
 * The clock of a history: virtual time, or the real clock of the process that runs all clients.
 */
export interface Timeline {
  readonly nowMs: number;
  /** Returns an increasing sequence number. */
  nextOrder(): number;
}

/**
 * Writes the history of a run, from what clients did and from what passed between them and the
 * nodes.
 */
export class Recorder {
  readonly #time: Timeline;
  readonly #trace: Trace | undefined;
  readonly #drafts: Draft[] = [];

  constructor(time: Timeline, trace?: Trace) {
    this.#time = time;
    this.#trace = trace;
  }

  /** How many operations have begun. */
  get begun(): number {
    return this.#drafts.length;
  }

  begin(process: string, started: Started): Draft {
    const { nowMs } = this.#time;
    const order = this.#time.nextOrder();
    const draft = new Draft(this.#drafts.length, process, started, nowMs, order);
    this.#drafts.push(draft);
    return draft;
  }

  end(draft: Draft, ended: Ended): void {
    draft.ended = ended;
    draft.endedMs = this.#time.nowMs;
    draft.endedOrder = this.#time.nextOrder();
    const trace = this.#trace;
    if (trace === undefined) return;
    trace.mix(draft.index);
    trace.mixMs(draft.endedMs);
    trace.mixText(`${ended.status}${ended.version ?? ''}${ended.value ?? ''}${ended.code ?? ''}`);
  }

  /** Operations without an answer end now, with an unknown outcome. */
  history(): HistoryEntry[] {
    const endOrder = this.#time.nextOrder();
    return this.#drafts.map((draft) => entryOf(draft, this.#time.nowMs, endOrder));
  }
}

function entryOf(draft: Draft, nowMs: number, endOrder: number): HistoryEntry {
  const { index, process, started, ended, stamps, attempts } = draft;
  const { op, key, level, zone, range, minVersion } = started;
  const isWrite = op === 'put' || op === 'delete';
  const value = isWrite || op === 'cas' ? started.value : ended?.value;
  const version = ended?.version ?? (ended?.status === 'ok' ? draft.answered : undefined);
  return {
    index,
    process,
    op,
    key,
    level,
    zone,
    status: ended?.status ?? 'unknown',
    ...(ended?.code === undefined ? {} : { code: ended.code }),
    callMs: draft.startedMs,
    returnMs: ended === undefined ? nowMs : draft.endedMs,
    call: draft.startedOrder,
    return: ended === undefined ? endOrder + index : draft.endedOrder,
    ...(value === undefined ? {} : { value }),
    ...(version === undefined ? {} : { version }),
    ...(isWrite ? { stamps: [...stamps], attempts } : {}),
    ...(minVersion === undefined ? {} : { minVersion }),
    ...(started.ttlMs === undefined ? {} : { ttlMs: started.ttlMs }),
    ...(started.foreignStamp === true ? { foreignStamp: true } : {}),
    ...(ended?.shadowedBy === undefined ? {} : { shadowedBy: ended.shadowedBy }),
    ...(started.expected === undefined ? {} : { expected: started.expected }),
    ...(ended?.swapped === undefined ? {} : { swapped: ended.swapped }),
    ...(ended?.holders === undefined ? {} : { holders: ended.holders }),
    ...(range === undefined ? {} : { range }),
    ...(ended?.found === undefined ? {} : { found: ended.found }),
  };
}

/** Matches the calls of one SDK to their operations. Each key has one operation at a time. */
export class ClientWitness implements LinkWitness {
  readonly #underWay = new Map<string, Draft>();
  readonly #drafts = new WeakMap<NodeCall, Draft>();

  begins(draft: Draft): void {
    this.#underWay.set(draft.started.key, draft);
  }

  ends(draft: Draft): void {
    if (this.#underWay.get(draft.started.key) === draft) {
      this.#underWay.delete(draft.started.key);
    }
  }

  sent(call: NodeCall): void {
    const draft = this.#underWay.get(Buffer.from(call.key).toString());
    if (draft === undefined) return;
    this.#drafts.set(call, draft);
    draft.attempts++;
    if (call.kind === 'put') draft.stamps.add(formatVersion(versionOf(call.record)));
  }

  answered(call: NodeCall, answer: NodeResponse): void {
    const draft = this.#drafts.get(call);
    if (draft === undefined || draft.ended !== undefined || answer.code !== undefined) return;
    if (call.kind !== 'get') {
      const { result, version } = answer;
      if (result === undefined) return;
      draft.answered = version === undefined ? '' : formatVersion(readVersion(version, 0));
      return;
    }
    const { record } = answer;
    draft.answered = record === undefined ? '' : formatVersion(changedVersionOf(record));
  }
}
