import type { CallSignal } from '../../core/cancellation.js';
import type { NodeAnswer, NodeCall, PageAnswer, PageRequest } from '../../io/messages/link.js';
import type { Version } from '../../core/records/version.js';

/** One get, put or outcome to coordinate. Its deadline is on the node's monotonic clock. */
export interface KvOperation extends Omit<NodeCall, 'timeoutMs'> {
  readonly deadlineMs: number;
  /** Set by a backend that passes on another object, so that it can cancel that one. */
  passedOnAs?: KvOperation | undefined;
  /** Set by a backend that counts answers. `onAnswer` must report to it, which saves a wrapper. */
  meter?: AnswerMeter | undefined;
}

export interface AnswerMeter {
  answered(operation: KvOperation, answer: NodeAnswer): void;
}

/** The coordinator, as far as the gRPC services use it. */
export interface KvBackend {
  /** Calls `operation.onAnswer` exactly once, perhaps before it returns. */
  execute(operation: KvOperation): void;
  cancel(operation: KvOperation): void;
  page(request: PageRequest, deadlineMs: number, signal?: CallSignal): Promise<PageAnswer>;
  /** The version for a write that came without one. */
  stamp(): Promise<Version>;
}
