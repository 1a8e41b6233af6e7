import type { Coordinator } from '../../../src/coordinator/request.js';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { KvError, type ErrorCode, type Outcome } from '../../../src/core/errors.js';
import type { Consistency } from '../../../src/core/quorums/consistency.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { formatVersion, readVersion, type Version } from '../../../src/core/records/version.js';
import { DEFAULT_CALL_OPTIONS } from '../../../src/io/messages/link.js';
import type { SimNode } from './node.js';
import type { SimProcess } from './process.js';

/** A write from a client of the unary service. The client has no clock, so the node stamps it. */
export interface UnstampedPut {
  readonly key: Uint8Array;
  /** Undefined for a delete. */
  readonly value: Uint8Array | undefined;
  readonly level: Consistency;
  readonly zone: string;
  /** Called when the node takes the stamp, so that the history can record it. */
  readonly onStamp: (version: string) => void;
}

export interface UnstampedAnswer {
  readonly code: ErrorCode | undefined;
  readonly outcome: Outcome;
  /** The version at which the write took effect, if that differs from its stamp. */
  readonly version?: string;
}

/** A unary call uses no channel. It is one message each way. */
export function sendUnaryPut(
  client: SimProcess,
  node: SimNode,
  put: UnstampedPut,
  timeoutMs: number,
): Promise<UnstampedAnswer> {
  const { network } = node.parts;
  const { process, coordinator } = node;
  if (process === undefined || coordinator === undefined)
    return Promise.resolve({ code: 'UNAVAILABLE', outcome: 'none' });
  const onStamp = (version: string): void => {
    node.parts.onStamp(version);
    put.onStamp(version);
  };
  return new Promise((resolve) => {
    const serve = async (): Promise<void> => {
      const deadlineMs = process.clock.monotonicMs() + timeoutMs;
      const answer = await stampAndPut(coordinator, { ...put, onStamp }, deadlineMs);
      network.carry(process, client, () => resolve(answer));
    };
    client.post(timeoutMs, () => resolve({ code: 'TIMED_OUT', outcome: 'unknown' }));
    network.carry(client, process, () => void serve());
  });
}

/** Handles a write as the unary service does (`wire/server/kv-service.ts`). */
export async function stampAndPut(
  coordinator: Coordinator,
  put: UnstampedPut,
  deadlineMs: number,
): Promise<UnstampedAnswer> {
  const { key, value, level, zone } = put;
  let version: Version;
  try {
    version = await coordinator.stamp();
  } catch (error) {
    if (error instanceof KvError) return { code: error.code, outcome: error.outcome };
    throw error;
  }
  put.onStamp(formatVersion(version));
  const tombstone = value === undefined;
  const record = encodeRecord(key, { version, tombstone, value: value ?? NO_BYTES });
  return new Promise((resolve) => {
    coordinator.execute({
      kind: 'put',
      key,
      record,
      options: { ...DEFAULT_CALL_OPTIONS, level, zone },
      deadlineMs,
      fresh: true,
      onResponse: ({ code, outcome, version: at }) =>
        resolve({
          code,
          outcome,
          ...(at === undefined ? {} : { version: formatVersion(readVersion(at, 0)) }),
        }),
    });
  });
}
