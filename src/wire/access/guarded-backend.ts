import type { CallSignal } from '../../core/cancellation.js';
import { KvError } from '../../core/errors.js';
import { ANSWERED } from '../../core/paxos/dedup-table.js';
import type { Version } from '../../core/records/version.js';
import { isProbe, isReserved } from '../../core/reserved-keys.js';
import {
  operationName,
  SUCCEEDED,
  type GroupRange,
  type NodeAnswer,
  type NodeFailure,
  type NodeGroupPoll,
  type PageAnswer,
  type PageRequest,
  type Welcome,
} from '../../io/messages/link.js';
import { toKvError } from '../messages/status.js';
import type { KvBackend, KvOperation } from '../server/kv-backend.js';
import { checkAccessChange } from './access-change.js';
import type { Guard } from './guard.js';
import { decodeTransaction } from '../../core/transactions/transaction.js';

/**
 * Wraps the coordinator with the permission checks for one caller. The `Kv` gRPC service and its
 * channel have no other access to the data, so every request is checked here, including each item
 * of a batch.
 */
export class GuardedBackend implements KvBackend {
  constructor(
    private readonly backend: KvBackend,
    private readonly guard: Guard,
    private readonly welcome: () => Welcome,
  ) {}

  execute(operation: KvOperation): void {
    const { guard } = this;
    const { kind, key } = operation;
    // Querying a request's outcome counts as a write, because it prevents the request from taking
    // effect later.
    const refusal =
      (kind === 'commit'
        ? this.#checkCommit(operation)
        : guard.checkKey(operationName(kind), key, kind === 'get' ? 'read' : 'write')) ??
      guard.checkRate();
    if (refusal !== undefined) operation.onAnswer(answerOf(refusal));
    else if (kind === 'put' && isReserved(key) && !isProbe(key)) this.#changeAccess(operation);
    else this.backend.execute(operation);
  }

  cancel(operation: KvOperation): void {
    this.backend.cancel(operation);
  }

  async page(request: PageRequest, deadlineMs: number, signal?: CallSignal): Promise<PageAnswer> {
    if (request.kind === 'group-poll') return this.#poll(request, deadlineMs, signal);
    const { guard } = this;
    const refusal =
      guard.checkRange('scan', request.gte, request.lt) ??
      // Waiting in a lock's queue delays other clients, so it requires write permission.
      (request.kind === 'lock-wait' ? guard.checkKey('scan', request.gte, 'write') : undefined) ??
      guard.checkRate();
    if (refusal !== undefined) return failureOf(refusal);
    const page = await this.backend.page(request, deadlineMs, signal);
    // A watch may have waited a long time for its page, so check again in case the rules changed.
    const since = guard.checkRange('scan', request.gte, request.lt);
    return since === undefined ? page : failureOf(since);
  }

  stamp(): Promise<Version> {
    return this.backend.stamp();
  }

  /**
   * Polls a watch group, a set of watched ranges that share one long poll. Each range is checked
   * when it joins the group. A forbidden range is rejected, and the others continue. The group is
   * bound to the role that passed those checks, so it ends when the rules change.
   */
  async #poll(
    request: NodeGroupPoll,
    deadlineMs: number,
    signal?: CallSignal,
  ): Promise<PageAnswer> {
    const { guard } = this;
    const role = guard.roleFor('scan');
    if (role instanceof KvError) return failureOf(role);
    const refusal = guard.checkRate();
    if (refusal !== undefined) return failureOf(refusal);
    const added: GroupRange[] = [];
    const forbidden: number[] = [];
    for (const range of request.group.added) {
      if (guard.checkRange('scan', range.gte, range.lt) === undefined) added.push(range);
      else forbidden.push(range.id);
    }
    const checked = { ...request, group: { ...request.group, added }, role, forbidden };
    const page = await this.backend.page(checked, deadlineMs, signal);
    if (guard.roleFor('scan') === role) return page;
    return failureOf(
      new KvError('STALE', 'the access rules have changed; begin a new watch group'),
    );
  }

  /** Checks every key of a transaction. One missing permission rejects the whole transaction. */
  #checkCommit({ key: first, record }: KvOperation): KvError | undefined {
    // An undecodable transaction is checked as a write of its first key. The coordinator then
    // rejects it.
    const parts = decodeTransaction(first, record)?.parts ?? [{ key: first, write: {} }];
    let refusal: KvError | undefined;
    for (const { key, write } of parts)
      refusal ??= this.guard.checkKey('commit', key, write ? 'write' : 'read');
    return refusal;
  }

  /**
   * Validates and executes a put of the access record, which holds roles and revocations. The put
   * continues if its caller cancels it, so that the audit log records its result.
   */
  #changeAccess(operation: KvOperation): void {
    const { guard } = this;
    let changes: readonly string[];
    try {
      const older = guard.access?.membersWithoutRoles() ?? [];
      changes = checkAccessChange(operation, this.welcome(), older);
    } catch (error) {
      operation.onAnswer(answerOf(toKvError(error)));
      return;
    }
    const onAnswer = (answer: NodeAnswer): void => {
      const isApplied = answer.result === ANSWERED.applied;
      if (isApplied || answer.outcome === 'unknown') {
        for (const did of changes) guard.recordAction('put', isApplied ? did : `may have ${did}`);
      }
      operation.onAnswer(answer);
    };
    const { kind, key, record, options, fresh, deadlineMs } = operation;
    this.backend.execute({ kind, key, record, options, fresh, deadlineMs, onAnswer });
  }
}

function answerOf({ code, message }: KvError): NodeAnswer {
  return { ...SUCCEEDED, code, message };
}

function failureOf({ code, message }: KvError): NodeFailure {
  return { kind: 'failure', code, outcome: 'none', message };
}
