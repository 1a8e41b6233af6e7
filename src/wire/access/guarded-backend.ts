import type { CallSignal } from '../../core/cancellation.js';
import { KvError } from '../../core/errors.js';
import { RESULT_CODES } from '../../core/paxos/dedup-table.js';
import type { Version } from '../../core/records/version.js';
import { isProbeKey, isReserved } from '../../core/reserved-keys.js';
import {
  operationName,
  SUCCESS_RESPONSE,
  type GroupRange,
  type NodeResponse,
  type NodeFailure,
  type NodeGroupPoll,
  type PageResponse,
  type PageRequest,
  type Welcome,
} from '../../io/messages/link.js';
import { toKvError } from '../messages/status.js';
import type { KvBackend, KvOperation } from '../../io/messages/kv-backend.js';
import { checkAccessChange } from './access-validation.js';
import type { AccessGuard } from './access-guard.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { decodeTransaction } from '../../core/transactions/transaction.js';

/**
 * Wraps the coordinator (`backend`) with the permission checks for one caller. The `Kv` gRPC
 * service and its channel have no other access to the data, so every request is checked here,
 * including each item of a batch.
 *
 * Each `guard.check…` method returns the error that rejects the call, or undefined if it is
 * allowed. Its first argument names the call in the audit log.
 */
export class GuardedBackend implements KvBackend {
  constructor(
    private readonly backend: KvBackend,
    private readonly guard: AccessGuard,
    /** Returns the node's description of itself, which includes its time and clock drift limit. */
    private readonly welcome: () => Welcome,
    /** Its error comes first, because a cluster that is not initialized has no roles either. */
    private readonly checkInitialized: () => KvError | undefined = () => undefined,
  ) {}

  execute(operation: KvOperation): void {
    const { guard } = this;
    const { kind, key } = operation;
    // Querying a request's outcome counts as a write, because it prevents the request from taking
    // effect later.
    const permissionError =
      kind === 'commit'
        ? this.#checkCommit(operation)
        : guard.checkKey(operationName(kind), key, kind === 'get' ? 'read' : 'write');
    const refusal = this.checkInitialized() ?? permissionError ?? guard.checkRate();
    if (refusal !== undefined) {
      operation.onResponse(toErrorResponse(refusal));
      return;
    }
    // Reserved keys are internal. `checkKey` allows only two kinds: the test keys of `kvctl doctor
    // --probe`, and the access record, which holds the roles.
    const writesAccessRecord = kind === 'put' && isReserved(key) && !isProbeKey(key);
    if (writesAccessRecord) this.#changeAccess(operation);
    else this.backend.execute(operation);
  }

  cancel(operation: KvOperation): void {
    this.backend.cancel(operation);
  }

  /** Reads one page of a scan, snapshot or watch, or waits in the queue of a lock. */
  async page(request: PageRequest, deadlineMs: number, signal?: CallSignal): Promise<PageResponse> {
    if (request.kind === 'group-poll') return this.#pollWatchGroup(request, deadlineMs, signal);
    const { guard } = this;
    const isLockWait = request.kind === 'lock-wait';
    // A wait for a lock is checked as a read of the range that holds only the lock's key.
    const gte = isLockWait ? request.lockKey : request.gte;
    const lt = isLockWait ? keyAfter(gte) : request.lt;
    const refusal =
      this.checkInitialized() ??
      guard.checkRange('scan', gte, lt) ??
      // Waiting in a lock's queue delays other clients, so it requires write permission.
      (isLockWait ? guard.checkKey('scan', request.lockKey, 'write') : undefined) ??
      guard.checkRate();
    if (refusal !== undefined) return toNodeFailure(refusal);
    const page = await this.backend.page(request, deadlineMs, signal);
    // A watch may have waited a long time for its page, so check again in case the rules changed.
    const laterRefusal = guard.checkRange('scan', gte, lt);
    return laterRefusal === undefined ? page : toNodeFailure(laterRefusal);
  }

  /** Generates a version for a write. It reveals no data, so it needs no permission. */
  stamp(): Promise<Version> {
    return this.backend.stamp();
  }

  /**
   * Polls a watch group, a set of watched ranges that share one long poll. Each range is checked
   * when it joins the group. A forbidden range is rejected, and the others continue. The group is
   * bound to the role that passed those checks, so it ends when the rules change.
   */
  async #pollWatchGroup(
    request: NodeGroupPoll,
    deadlineMs: number,
    signal?: CallSignal,
  ): Promise<PageResponse> {
    const { guard } = this;
    const role = this.checkInitialized() ?? guard.resolveRole('scan');
    if (role instanceof KvError) return toNodeFailure(role);
    const refusal = guard.checkRate();
    if (refusal !== undefined) return toNodeFailure(refusal);
    const added: GroupRange[] = [];
    const forbidden: number[] = [];
    for (const range of request.group.added) {
      if (guard.checkRange('scan', range.gte, range.lt) === undefined) added.push(range);
      else forbidden.push(range.id);
    }
    // The coordinator ties the group to `role`, and rejects the ranges whose ids are in
    // `forbidden`.
    const checkedRequest = { ...request, group: { ...request.group, added }, role, forbidden };
    const page = await this.backend.page(checkedRequest, deadlineMs, signal);
    // The guard returns a different role object once the rules have changed.
    if (guard.resolveRole('scan') === role) return page;
    return toNodeFailure(
      new KvError('STALE', 'the access rules have changed; begin a new watch group'),
    );
  }

  /** Checks every key of a transaction. One missing permission rejects the whole transaction. */
  #checkCommit({ key: firstKey, record }: KvOperation): KvError | undefined {
    // A transaction that cannot be decoded is checked as a write of its first key. If that is
    // allowed, the coordinator rejects the transaction as malformed.
    // An item without `write` only reads its key.
    const items = decodeTransaction(firstKey, record)?.items ?? [{ key: firstKey, write: {} }];
    let refusal: KvError | undefined;
    for (const { key, write } of items)
      refusal ??= this.guard.checkKey('commit', key, write ? 'write' : 'read');
    return refusal;
  }

  /**
   * Validates and executes a put of the access record. The put continues if its caller cancels it,
   * so that the audit log records its result.
   */
  #changeAccess(operation: KvOperation): void {
    const { guard } = this;
    let changes: readonly string[];
    try {
      changes = checkAccessChange(operation, this.welcome());
    } catch (error) {
      operation.onResponse(toErrorResponse(toKvError(error)));
      return;
    }
    const onResponse = (response: NodeResponse): void => {
      const isApplied = response.result === RESULT_CODES.applied;
      // The outcome `unknown` means that the put failed, but may have taken effect.
      if (isApplied || response.outcome === 'unknown') {
        for (const change of changes)
          guard.recordAction('put', isApplied ? change : `may have ${change}`);
      }
      operation.onResponse(response);
    };
    const { kind, key, record, options, fresh, deadlineMs } = operation;
    this.backend.execute({ kind, key, record, options, fresh, deadlineMs, onResponse });
  }
}

/** Builds the response to a rejected call. `SUCCESS_RESPONSE` only supplies the empty fields. */
function toErrorResponse({ code, message }: KvError): NodeResponse {
  return { ...SUCCESS_RESPONSE, code, message };
}

/** Builds the response to a rejected page request. The outcome `none` means no effect. */
function toNodeFailure({ code, message }: KvError): NodeFailure {
  return { kind: 'failure', code, outcome: 'none', message };
}
