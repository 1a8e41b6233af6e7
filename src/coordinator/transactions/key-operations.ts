import { NO_BYTES } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import {
  DEFAULT_CALL_OPTIONS,
  type CallOptions,
  type NodeResponse,
} from '../../io/messages/link.js';
import type { CoordinatorContext, RequestScope } from '../context.js';
import type { StepOptions } from '../paxos/linear-task.js';
import type { LinearRounds } from '../paxos/linear-rounds.js';
import { ReadOperation } from '../reads/read-operation.js';
import type { Operation } from '../request.js';
import { resolveTarget, type RequestTarget } from '../validation.js';

const LINEARIZABLE: CallOptions = { ...DEFAULT_CALL_OPTIONS, level: 'LINEARIZABLE' };

/**
 * The single-key reads and Paxos rounds from which transactions are built, as promises. A
 * transaction locks each key with an intent, writes its decision to commit or abort, and then
 * resolves each intent into a value. Each of these writes to one key is a "step".
 *
 * Unlike client reads, these calls return records together with their intents. They bypass
 * admission control, because the transaction was admitted as a whole. Each method's `scope` has the
 * deadline and the trace of the request that it works for. On failure, all reject with a KvError.
 */
export class KeyOperations {
  constructor(
    private readonly context: CoordinatorContext,
    private readonly rounds: LinearRounds,
  ) {}

  /** Reads a key at LINEARIZABLE. This needs a Paxos round only if the replicas differ. */
  read(key: Uint8Array, scope: RequestScope, options?: CallOptions): Promise<NodeResponse> {
    const { context } = this;
    return this.#call(key, scope, options, (target) =>
      new ReadOperation(context, target, context.clock.monotonicMs()).start(),
    );
  }

  /**
   * Writes one step to a key with Paxos. Resolves with the record that a majority has accepted, or
   * with undefined if the key is absent.
   */
  async writeStep(
    key: Uint8Array,
    stepOptions: StepOptions,
    scope: RequestScope,
  ): Promise<Uint8Array | undefined> {
    // Ballots come from the node's clock, so advance it past the version that they must exceed.
    this.context.observe(stepOptions.ballotMustExceed);
    // A Paxos read writes back the record that it finds. Given a step, it applies the step to that
    // record first, so this call is the write. `recoverOn` is set only for the recovery of a stage,
    // and replaces the key's usual replicas.
    const { recoverOn: route } = stepOptions;
    const startRound = (target: RequestTarget): void =>
      this.rounds.read(route ? { ...target, route } : target, stepOptions, scope);
    return (await this.#call(key, scope, /* callOptions */ undefined, startRound)).record;
  }

  /**
   * Builds a LINEARIZABLE get of the key, and finds the key's replicas. The get and its replicas
   * form the `target`, which `start` must execute. Settles with the response.
   */
  #call(
    key: Uint8Array,
    { deadlineMs, traceparent }: RequestScope,
    callOptions: CallOptions | undefined,
    start: (target: RequestTarget) => void,
  ): Promise<NodeResponse> {
    return new Promise((resolve, reject) => {
      const operation: Operation = {
        kind: 'get',
        key,
        record: NO_BYTES,
        options:
          // In the common case, reuse one constant instead of allocating options.
          callOptions === undefined && traceparent.length === 0
            ? LINEARIZABLE
            : { ...(callOptions ?? DEFAULT_CALL_OPTIONS), level: 'LINEARIZABLE', traceparent },
        deadlineMs,
        // Only writes use this flag.
        fresh: false,
        keepsIntent: true,
        onResponse(response) {
          if (response.code === undefined) resolve(response);
          else reject(new KvError(response.code, response.message));
        },
      };
      // Routing cannot fail at LINEARIZABLE, because every key has enough replicas for a majority.
      start(
        resolveTarget(
          operation,
          hashKey(key, this.context.keyGroups),
          this.context.routes(),
        ) as RequestTarget,
      );
    });
  }
}
