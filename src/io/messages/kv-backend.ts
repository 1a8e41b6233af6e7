// The interface through which the gRPC handlers call the coordinator, which executes client
// requests. Backends can wrap each other, for example to check permissions or to record metrics.

import type { CallSignal } from '../../core/cancellation.js';
import type { NodeResponse, NodeCall, PageResponse, PageRequest } from './link.js';
import type { Version } from '../../core/records/version.js';

/**
 * One get, put, commit or outcome query to execute. Its deadline is on the node's monotonic clock.
 */
export interface KvOperation extends Omit<NodeCall, 'timeoutMs'> {
  readonly deadlineMs: number;
  /**
   * Set by a wrapping backend that forwards a copy of this operation. The inner backend knows only
   * the copy, so the wrapper must pass the copy to `cancel`.
   */
  delegate?: KvOperation | undefined;
  /**
   * Set by a backend that records metrics. If it is set, `onResponse` must call
   * `meter.recordResponse`. This spares the backend a wrapper around each callback.
   */
  meter?: ResponseMeter | undefined;
}

export interface ResponseMeter {
  recordResponse(operation: KvOperation, response: NodeResponse): void;
}

/** The part of the coordinator that the gRPC services use. */
export interface KvBackend {
  /** Calls `operation.onResponse` exactly once, possibly before this method returns. */
  execute(operation: KvOperation): void;
  cancel(operation: KvOperation): void;
  /** Reads one page of a scan, snapshot or watch. */
  page(request: PageRequest, deadlineMs: number, signal?: CallSignal): Promise<PageResponse>;
  /** Generates a version for a write whose client did not supply one. */
  stamp(): Promise<Version>;
}
