import type { Outcome, ErrorCode } from '../../../core/errors.js';
import type { NodeResponse } from '../../../io/messages/link.js';
import type { NodeState } from './node-state.js';

/** An attempt that has failed, or that is still in flight while a later one is made. */
export interface PastAttempt {
  readonly node: NodeState;
  /** Identifies the attempt when a late response arrives. */
  readonly call: object;
  readonly sentAtMs: number;
  /**
   * Whether the attempt may have taken effect: `none` if it certainly has not, and otherwise
   * `unknown`. It is `unknown` until there is a response.
   */
  outcome: Outcome;
  /** The error code. Undefined while the attempt is in flight. */
  code: ErrorCode | undefined;
  /** The response's error message, or a note of how long the attempt has waited. */
  message: string;
  receipt?: NodeResponse['receipt'];
}

export function isInFlight({ code }: PastAttempt): boolean {
  return code === undefined;
}
