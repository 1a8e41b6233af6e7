import { jsonCodec } from '../codec.js';
import { decodeValue, encodeValue } from '../requests/entry.js';
import type { SagaResult } from './saga-types.js';

/** The record `saga/NAME/run/ID`. */
export interface RunLog {
  readonly input: unknown;
  readonly startedAtMs: number;
  /** Counts the changes of the log, so that none is made twice. */
  readonly revision: number;
  /** The steps that are done and not undone, in order. */
  readonly done: readonly { readonly name: string; readonly result?: unknown }[];
  /** Set once a step has failed for good. From then on the run is being undone. */
  readonly failed?: { readonly step: string; readonly error: string };
  /** How often the present step or undo has failed, and its last message. */
  readonly failures: number;
  readonly error?: string | undefined;
  readonly isOver: boolean;
}

/** The record `saga/NAME/open/ID`. It begins as a lock does, so replicas tell its age. */
export interface Hold {
  readonly holder: string;
  readonly ttlMs: number;
  /** The identity of the cluster; empty if unknown. A restored copy must not repeat the steps. */
  readonly cluster: string;
}

export function toBytes(record: RunLog | Hold): Uint8Array {
  return encodeValue(jsonCodec, record);
}

export function logIn(bytes: Uint8Array | undefined): RunLog | undefined {
  return bytes && (decodeValue(jsonCodec, bytes) as RunLog);
}

export function resultsOf({ done }: RunLog): Record<string, unknown> {
  return Object.fromEntries(done.map(({ name, result }) => [name, result]));
}

export function endOf(log: RunLog): SagaResult {
  return log.failed
    ? { state: 'undone', ...log.failed }
    : { state: 'done', results: resultsOf(log) };
}
