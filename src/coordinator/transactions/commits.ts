import { NO_BYTES } from '../../core/bytes.js';
import { reachMs } from '../../core/clocks/hlc.js';
import { KvError } from '../../core/errors.js';
import { decodeExpectation } from '../../core/paxos/expectation.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { hash32 } from '../../core/records/hash.js';
import { horizonVersion, NO_HORIZON } from '../../core/records/horizon.js';
import { hasIntent, versionOf } from '../../core/records/record.js';
import {
  encodeVersion,
  higherVersion,
  ZERO_VERSION,
  type Version,
} from '../../core/records/version.js';
import {
  ABORTED,
  decisionKey,
  idIn,
  resultOf,
  type Decision,
} from '../../core/transactions/decision.js';
import {
  attemptOf,
  commitVersionOf,
  withoutIntent,
  type Intent,
} from '../../core/transactions/intent.js';
import {
  encodeFound,
  MAX_TRANSACTION_BYTES,
  type Found,
  type Part,
  type TransactionBody,
} from '../../core/transactions/transaction.js';
import { DELETE_DECISIONS_MS, LONG_SILENCE_MS } from '../../core/load/tuning.js';
import { SUCCEEDED, type NodeAnswer } from '../../io/messages/link.js';
import type { Context, Scope } from '../context.js';
import { FORGOTTEN } from '../paxos/linear-answers.js';
import { versionAbove } from '../paxos/ballots.js';
import type { Decisions } from './decisions.js';
import type { KeyCalls } from './key-calls.js';
import { SharedDelay } from './shared-delay.js';
import { asKvError, type StepwiseRequest } from './stepwise-request.js';

/** Values that a transaction has read are answered only if they fit a frame. */
const MAX_READ_BYTES = 3 * MAX_TRANSACTION_BYTES;

/** One coordinator's attempt at a transaction. */
interface Attempt extends Omit<Intent, 'placedAt' | 'write'> {
  readonly parts: readonly Part[];
  readonly request: StepwiseRequest;
  readonly earlierHorizon: Version | undefined;
}

/** The four steps of a commit: place intents, decide, write values, delete the decision. */
export class Commits {
  /** How the attempts that this node has coordinated were decided. */
  readonly counts = { committed: 0, lost: 0, aborted: 0 };
  readonly #deletes: SharedDelay;

  constructor(
    private readonly context: Context,
    private readonly calls: KeyCalls,
    private readonly decisions: Decisions,
  ) {
    this.#deletes = new SharedDelay(context, DELETE_DECISIONS_MS);
  }

  async commit(request: StepwiseRequest, { parts, sinceMs }: TransactionBody): Promise<NodeAnswer> {
    const { clock, maxDriftMs, random, horizonOf } = this.context;
    const { key, record, fresh } = request.operation;
    const writer = random.bytes(8);
    const horizon = horizonVersion(horizonOf?.(partitionOf(hash32(key))) ?? NO_HORIZON);
    const isAhead =
      horizon.wallMs > Math.max(reachMs(clock.wallMs(), maxDriftMs), versionOf(record).wallMs);
    const attempt: Attempt = {
      decisionKey: decisionKey(key, versionOf(record)),
      attempt: Buffer.from(writer).toString('hex'),
      sinceMs,
      parts,
      request,
      earlierHorizon: fresh && isAhead ? horizon : undefined,
    };
    const offsetMs = clock.wallMs() - clock.monotonicMs();
    const placed = await Promise.all(
      parts.map((part) => this.place(attempt, part).catch(asKvError)),
    );
    const nowMs = clock.wallMs();
    // No replica checks the version for drift, so it must not come from a clock that has jumped.
    const hasJumped = nowMs - clock.monotonicMs() > offsetMs + maxDriftMs;
    if (!placed.every(isPlaced) || !request.isInFlight || hasJumped)
      return this.#abort(attempt, placed);
    const highest = placed.map(versionOf).reduce(higherVersion);
    return this.#commitAt(versionAbove(highest, nowMs, writer), attempt, placed);
  }

  /** Resolves with the chosen record of the key. It has no intent if the check has failed. */
  async place(
    { request, decisionKey: key, attempt, sinceMs }: Attempt,
    part: Part,
  ): Promise<Uint8Array> {
    const intent = { decisionKey: key, attempt, sinceMs, write: part.write };
    const step = { kind: 'place', intent, expect: decodeExpectation(part.expect) } as const;
    // A preempted ballot may have left this intent on some replicas. The next ballot replaces it.
    const resolved = new Map([[attempt, undefined]]);
    const options = { step, resolved, above: idIn(key) };
    return (await this.calls.round(part.key, options, request)) as Uint8Array;
  }

  /** Aborts the transaction if it is undecided, and answers what became of it. */
  async outcome(key: Uint8Array, scope: Scope, above?: Version): Promise<NodeAnswer> {
    const decision = await this.decisions.decide(key, { proposed: ABORTED, above }, scope);
    return this.finish(key, decision, scope);
  }

  /** Answers a chosen decision. Plain reads ignore decisions, so all keys get their values first. */
  async finish(
    key: Uint8Array,
    decision: Decision,
    scope: Scope,
    placed?: readonly Uint8Array[],
  ): Promise<NodeAnswer> {
    const result = resultOf(decision);
    if (result === 0) throw new KvError('REFUSED', FORGOTTEN);
    if (decision.kind !== 'applied') return { ...SUCCEEDED, result };
    const { keys, version } = decision;
    await this.resolve(keys, attemptOf(version), version, scope, placed);
    if (keys.length > 0) this.#deletes.add(() => void this.delete(key, version).catch(asKvError));
    return { ...SUCCEEDED, result, version: encodeVersion(version) };
  }

  /**
   * Resolves when a majority of each key has a record without the intent of this attempt.
   *
   * Only the attempt that has committed passes `placed`, the chosen records with its intents. It
   * uses `committedAt` as its ballot, and needs no prepare: lower ballots can only have repeated them.
   */
  async resolve(
    keys: readonly Uint8Array[],
    attempt: string,
    committedAt: Version | undefined,
    scope: Scope,
    placed?: readonly Uint8Array[],
  ): Promise<void> {
    const step = { kind: 'resolve' } as const;
    const resolved = new Map([[attempt, committedAt]]);
    const above = committedAt ?? ZERO_VERSION;
    const firstBallot = placed && committedAt;
    await Promise.all(
      keys.map((key, at) =>
        this.calls.round(key, { step, resolved, above, firstBallot, base: placed?.[at] }, scope),
      ),
    );
  }

  /** Needs no prepare: the tombstone repeats a decision that is chosen, as any round would. */
  async delete(key: Uint8Array, version: Version): Promise<void> {
    const { clock, random } = this.context;
    const firstBallot = versionAbove(version, clock.wallMs(), random.bytes(8));
    const proposed = { kind: 'applied', version, keys: [] } as const;
    await this.decisions.decide(key, { proposed, firstBallot }, this.#cleanupScope());
  }

  async #commitAt(
    version: Version,
    attempt: Attempt,
    placed: readonly Uint8Array[],
  ): Promise<NodeAnswer> {
    const { request, parts, decisionKey: key, earlierHorizon } = attempt;
    const proposed = { kind: 'applied', version, keys: parts.map((part) => part.key) } as const;
    // No lower ballot than the id can decide, so a prepare would find nothing. Only a fresh attempt
    // uses the id as its ballot, and once the outcome is unknown no later attempt is fresh.
    const firstBallot = request.operation.fresh ? idIn(key) : undefined;
    request.outcome = 'unknown';
    const options = { proposed, firstBallot, earlierHorizon };
    const decision = await this.decisions.decide(key, options, request);
    if (commitVersionOf(attempt.attempt, decision) === undefined) {
      this.counts.aborted++;
      this.#removeIntents(attempt, parts);
      return this.finish(key, decision.kind === 'aborted' ? ABORTED : decision, request);
    }
    this.counts.committed++;
    const read = parts.map(({ key: own, expect, write }, at) =>
      write || expect.length > 0 ? undefined : withoutIntent(own, placed[at] as Uint8Array),
    );
    return withFound(await this.finish(key, decision, request, placed), attempt, read);
  }

  /** Only the decision can tell the outcome, because another attempt may have committed. */
  async #abort(attempt: Attempt, placed: readonly (Uint8Array | KvError)[]): Promise<NodeAnswer> {
    const { request, parts, decisionKey: key, earlierHorizon } = attempt;
    const lost = placed.map((one) => (one instanceof KvError || hasIntent(one) ? undefined : one));
    const firstLost = lost.find((record) => record !== undefined);
    this.counts[firstLost ? 'lost' : 'aborted']++;
    const withIntent = parts.filter((_, at) => lost[at] === undefined);
    this.#removeIntents(attempt, withIntent);
    const proposed = { kind: 'aborted', isLost: firstLost !== undefined } as const;
    const options = { proposed, earlierHorizon };
    const decision = await this.decisions.decide(key, options, this.#cleanupScope());
    if (decision.kind !== 'aborted') return this.finish(key, decision, request);
    const error = placed.find((one) => one instanceof KvError);
    if (error !== undefined && !proposed.isLost) throw error;
    const found = lost.map((record) => (record === firstLost ? record : undefined));
    return withFound(await this.finish(key, proposed, request), attempt, found);
  }

  /** Removes the intents of an attempt that will never commit. */
  #removeIntents({ attempt }: Attempt, parts: readonly Part[]): void {
    const keys = parts.map(({ key }) => key);
    void this.resolve(keys, attempt, undefined, this.#cleanupScope()).catch(asKvError);
  }

  /** For work that goes on after the answer. If it fails, the replicas settle what is left. */
  #cleanupScope(): Scope {
    return {
      deadlineMs: this.context.clock.monotonicMs() + 2 * LONG_SILENCE_MS,
      traceparent: NO_BYTES,
    };
  }
}

function isPlaced(chosen: Uint8Array | KvError): chosen is Uint8Array {
  return !(chosen instanceof KvError) && hasIntent(chosen);
}

function withFound(
  answer: NodeAnswer,
  { request, decisionKey: key }: Attempt,
  found: Found,
): NodeAnswer {
  const bytes = found.reduce((sum, record) => sum + (record?.length ?? 0), 0);
  if (bytes === 0 || bytes > MAX_READ_BYTES) return answer;
  return { ...answer, record: encodeFound(request.operation.key, idIn(key), found) };
}
