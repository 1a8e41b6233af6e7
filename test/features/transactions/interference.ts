// Helpers with which tests interfere with commits: they patch methods until the test ends, in order
// to pause a commit, to turn an optimization off, or to make replicas refuse calls.

import { onTestFinished, vi } from 'vitest';
import { Hedging } from '../../../src/client/requests/hedging.js';
import { OutcomeQuery } from '../../../src/client/requests/requests.js';
import { Round } from '../../../src/coordinator/paxos/round.js';
import { CommitDispatcher } from '../../../src/coordinator/transactions/commit-dispatcher.js';
import { DecisionRounds } from '../../../src/coordinator/transactions/decision-rounds.js';
import { IntentCommits } from '../../../src/coordinator/transactions/intents/intent-commits.js';
import { StagedCommits } from '../../../src/coordinator/transactions/stages/staged-commits.js';
import { KvError } from '../../../src/core/errors.js';
import { isDecisionKey } from '../../../src/core/transactions/decision.js';
import { refused } from '../../../src/replica/failure.js';
import { LocalReplica } from '../../../src/replica/local-replica.js';
import { OpenRecords } from '../../../src/replica/paxos/open-records.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';

// oxlint-disable-next-line typescript/no-explicit-any
type Method = (...given: any[]) => unknown;

/**
 * Replaces a method of all instances until the test ends. `instead` gets the original method, the
 * arguments and the instance.
 */
export function around<T extends Record<K, Method>, K extends keyof T>(
  { prototype }: { readonly prototype: T },
  name: K,
  instead: (before: T[K], given: Parameters<T[K]>, self: T) => ReturnType<T[K]>,
): void {
  const before = prototype[name];
  prototype[name] = function (this: T, ...given: Parameters<T[K]>) {
    return instead(before.bind(this) as T[K], given, this);
  } as Method as T[K];
  onTestFinished(() => {
    prototype[name] = before;
    vi.restoreAllMocks();
  });
}

/** Pauses the first caller of `pass` until `open` is called. Later callers are not paused. */
export class Gate {
  open: () => void = () => {};
  isReached = false;

  async pass(): Promise<void> {
    if (this.isReached) return;
    this.isReached = true;
    await new Promise<void>((resolve) => (this.open = resolve));
  }
}

/** All transactions use intents, as if their keys had different replicas. */
export function withoutStages(): void {
  around(StagedCommits, 'chooseRoute', () => undefined);
}

/** Pauses the next commit when all its intents are placed. */
export function pauseBeforeDecision(): Gate {
  const gate = new Gate();
  withoutStages();
  around(DecisionRounds, 'decide', async (decide, given) => {
    await gate.pass();
    return decide(...given);
  });
  return gate;
}

/** Pauses the next commit when its decision is chosen, but no key has the new value yet. */
export function pauseAfterDecision(): Gate {
  const gate = new Gate();
  withoutEarlyResolution();
  around(IntentCommits, 'finish', (finish, given) => gate.pass().then(() => finish(...given)));
  return gate;
}

/**
 * Commits resolve their intents only after the decision, as if their keys had different replicas.
 */
export function withoutEarlyResolution(): void {
  withoutStages();
  around(Round, 'describeAlmostChosen', () => undefined);
}

/** All rounds are ordinary ones, as with five replicas. */
export function withoutGuards(): void {
  withoutEarlyResolution();
  around(Round, 'prepare', (prepare, [, preferred]) => prepare(false, preferred));
}

/** Pauses the next commit when only its first key has the new value. */
export function pauseWhenHalfApplied(): Gate {
  const gate = new Gate();
  withoutStages();
  around(IntentCommits, 'resolveIntents', async (resolve, given) => {
    const [keys, attempt, outcome, scope, placed, decision] = given;
    await resolve(keys.slice(0, 1), attempt, outcome, scope, placed, decision);
    await gate.pass();
    await resolve(keys.slice(1), attempt, outcome, scope, placed?.slice(1), decision);
  });
  return gate;
}

/**
 * Pauses the next commit after it has finished. Once the gate opens, its client gets an error with
 * `code` in place of the response.
 */
export function pauseAndLoseResponse(code: KvError['code'] = 'UNAVAILABLE'): Gate {
  const gate = new Gate();
  around(CommitDispatcher, 'commit', async (commit, given) => {
    if (gate.isReached) return commit(...given);
    await commit(...given).catch(() => {});
    await gate.pass();
    throw new KvError(code, 'the answer was lost');
  });
  return gate;
}

/**
 * Turns the SDK's hedging off. A gate pauses only one attempt, so a hedged attempt would finish the
 * paused transaction.
 */
export function withoutHedging(): void {
  around(Hedging, 'chooseHedgeNode', () => undefined);
}

/** The next query for an outcome is not sent, so a commit that times out stays as it is. */
export function withoutNextOutcomeQuery(): void {
  let isFirst = true;
  around(OutcomeQuery, 'submit', (submit) => {
    if (!isFirst) return submit();
    isFirst = false;
    throw new KvError('UNAVAILABLE', 'the query was lost');
  });
}

/** Replicas do not clean up abandoned rounds and transactions in the background. */
export function withoutSettling(): void {
  around(OpenRecords, 'findOlderThan', () => []);
  around(PromisedBallots, 'collectUnsettled', () => []);
}

/**
 * Returns two sets, to which a test adds entries of the form `NODE KEY`, such as `n3 a`. That node
 * then refuses `all` calls for the key, or only its `writes`. The key `decision` stands for the key
 * of any decision.
 */
export function refusals(): { readonly all: Set<string>; readonly writes: Set<string> } {
  const [all, writes] = [new Set<string>(), new Set<string>()];
  const refusal = refused('OVERLOADED', 'is away');
  around(LocalReplica, 'apply', (apply, [call, slot], self) =>
    all.has(entryFor(self, call)) || writes.has(entryFor(self, call))
      ? queueMicrotask(() => call.onApplied(slot, refusal))
      : apply(call, slot),
  );
  around(LocalReplica, 'prepare', (prepare, [call, slot], self) =>
    all.has(entryFor(self, call))
      ? queueMicrotask(() => call.onPrepared(slot, refusal))
      : prepare(call, slot),
  );
  around(LocalReplica, 'read', (read, [call, slot, part], self) =>
    all.has(entryFor(self, call))
      ? queueMicrotask(() => call.onRead(slot, refusal))
      : read(call, slot, part),
  );
  return { all, writes };
}

function entryFor({ nodeId }: LocalReplica, { key }: { readonly key: Uint8Array }): string {
  return `${nodeId} ${isDecisionKey(key) ? 'decision' : Buffer.from(key).toString()}`;
}
