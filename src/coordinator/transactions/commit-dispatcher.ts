import { KvError } from '../../core/errors.js';
import { versionOf } from '../../core/records/record.js';
import { decisionKey } from '../../core/transactions/decision.js';
import type { TransactionBody } from '../../core/transactions/transaction.js';
import type { NodeResponse } from '../../io/messages/link.js';
import type { CoordinatorContext } from '../context.js';
import { attachRecords, buildDecisionResponse, type AttemptCounts } from './attempt.js';
import type { DecisionRounds } from './decision-rounds.js';
import { IntentCommits } from './intents/intent-commits.js';
import type { KeyOperations } from './key-operations.js';
import type { MultiStepRequest } from './multi-step-request.js';
import type { StageReleases } from './stages/stage-releases.js';
import { StagedCommits } from './stages/staged-commits.js';

/**
 * Commits each transaction by one of two protocols, which README.md explains:
 *
 * - As a *stage*, in one round trip, if all its keys have the same replicas and nothing conflicts.
 * - Through *intents*, in two to four round trips, in every other case.
 */
export class CommitDispatcher {
  readonly counts: AttemptCounts = { committed: 0, lost: 0, aborted: 0 };
  readonly intents: IntentCommits;
  readonly #stages: StagedCommits;

  constructor(
    private readonly context: CoordinatorContext,
    keyOperations: KeyOperations,
    decisions: DecisionRounds,
    private readonly releases: StageReleases,
  ) {
    this.intents = new IntentCommits(context, keyOperations, decisions, this.counts);
    this.#stages = new StagedCommits(context, keyOperations, decisions, releases);
  }

  /** Runs one attempt at a transaction, and returns the response for the client. */
  async commit(
    request: MultiStepRequest,
    { items, startedWallMs }: TransactionBody,
  ): Promise<NodeResponse> {
    // Marks the commit as running, so that running-commits.ts lists its keys.
    request.committing = items;
    // A transaction's id is the version of the request's record.
    const key = decisionKey(
      request.operation.key,
      versionOf(request.operation.record),
      this.context.keyGroups,
    );
    const attempt = { request, items, startedWallMs, decisionKey: key };

    const staged = await this.#stages.commit(attempt);
    // No result means that the transaction cannot commit as a stage, and must use intents.
    if (staged === undefined) {
      if (!request.isInFlight) throw new KvError('CANCELLED', 'the request has ended');
      // This node's earlier stages may still lock the keys, so their releases must arrive first.
      this.releases.flush();
      return this.intents.commit(attempt);
    }
    // The decision is an abort, or the commit of another attempt. Respond according to it.
    if (staged.kind === 'overruled') return this.intents.yieldTo(staged.decision, attempt);
    this.counts[staged.kind]++;
    return attachRecords(buildDecisionResponse(staged.decision), attempt, staged.records);
  }
}
