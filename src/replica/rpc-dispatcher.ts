// Routes background RPCs between nodes (anti-entropy, handshakes, snapshots and so on) to their
// handlers. Components register a handler for each kind of RPC with the local replica.

import type { ReplicaFailure } from '../io/messages/peer.js';
import {
  RPC_RULES,
  type RpcKind,
  type RpcResponse,
  type RpcRequest,
} from '../io/messages/peer-rpcs.js';
import { refused, STOPPING } from './failure.js';

/** The handler for each kind of request between nodes. */
export type RpcHandlers = {
  [K in RpcKind]: (
    request: RpcRequest<K>,
    deadlineMs: number,
  ) => Promise<RpcResponse<K> | ReplicaFailure>;
};

/** A replica with which components can register RPC handlers. */
export interface RpcServer {
  registerHandler<K extends RpcKind>(kind: K, handler: RpcHandlers[K]): void;
}

export class RpcDispatcher {
  readonly #handlers: Partial<RpcHandlers> = {};

  registerHandler<K extends RpcKind>(kind: K, handler: RpcHandlers[K]): void {
    this.#handlers[kind] = handler;
  }

  /**
   * Calls the handler for `kind`. If the replica has a `refusal` for the call, returns that
   * instead. RPCs that are allowed `whileNotServing` ignore every refusal except `STOPPING`.
   */
  async dispatch<K extends RpcKind>(
    kind: K,
    request: RpcRequest<K>,
    deadlineMs: number,
    refusal?: ReplicaFailure,
  ): Promise<RpcResponse<K> | ReplicaFailure> {
    if (refusal === STOPPING || (refusal !== undefined && !RPC_RULES[kind].whileNotServing))
      return refusal;
    const handler = this.#handlers[kind] as RpcHandlers[K] | undefined;
    return handler?.(request, deadlineMs) ?? refused('UNAVAILABLE', `${kind}: not ready to answer`);
  }
}
