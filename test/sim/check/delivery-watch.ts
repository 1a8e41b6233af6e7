import { hash32 } from '../../../src/core/records/hash.js';
import type { ChannelHost } from '../../../src/wire/channel/channel-host.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import type { SimProcess } from '../world/process.js';
import type { Violation } from './evidence.js';

const { CallKind } = v1;
/** A server may run these a second time, if it had no memory for the first response. */
const READS: ReadonlySet<v1.CallKind> = new Set([
  CallKind.CALL_GET,
  CallKind.CALL_READ,
  CallKind.CALL_SCAN,
  CallKind.CALL_REPLICA_SCAN,
  CallKind.CALL_CHANGES,
  CallKind.CALL_HOLD,
]);
/** A record starts with its version, and a checksum that covers its key and value. */
const IDENTIFYING_BYTES = 64;

/** A process, and the endpoint to which it sends. */
export interface Sender {
  readonly process: SimProcess;
  readonly endpoint: string;
}

/**
 * Law `delivered-once`. On one connection, calls are told apart by their ids. A write that is sent
 * again could get another id or connection, so writes are also counted by their records.
 */
export class DeliveryWatch {
  readonly violations: Violation[] = [];
  /** How often each record was passed to a link and has not arrived, by process and endpoint. */
  readonly #undelivered = new WeakMap<SimProcess, Map<string, Map<number, number>>>();

  /** Called when the user of a link sends a call. `record` is empty unless it is a write. */
  onSent(sender: Sender, record: Uint8Array): void {
    if (record.length > 0) this.#count(sender, record, 1);
  }

  /** Wraps the host of one channel. */
  watch(sender: Sender, host: ChannelHost): ChannelHost {
    const startsById = new Map<number, number>();
    return {
      ...host,
      start: (call, channel) => {
        const { id, kind, record } = call;
        const starts = (startsById.get(id) ?? 0) + 1;
        startsById.set(id, starts);
        const isWrite = record.length > 0 && kind !== CallKind.CALL_PREPARE;
        if (
          starts > (READS.has(kind) ? 2 : 1) ||
          (isWrite && this.#count(sender, record, -1) < 0)
        ) {
          const key = Buffer.from(call.key).toString();
          const problem = `${host.nodeId} got ${CallKind[kind]} ${id} more often than ${sender.process.name} sent it`;
          this.report(key, problem);
        }
        return host.start(call, channel);
      },
    };
  }

  report(key: string, problem: string): void {
    this.violations.push({ law: 'delivered-once', key, problem, entries: [] });
  }

  #count({ process, endpoint }: Sender, record: Uint8Array, change: number): number {
    let byEndpoint = this.#undelivered.get(process);
    if (byEndpoint === undefined) this.#undelivered.set(process, (byEndpoint = new Map()));
    let counts = byEndpoint.get(endpoint);
    if (counts === undefined) byEndpoint.set(endpoint, (counts = new Map()));
    const hash = hash32(record.subarray(0, IDENTIFYING_BYTES));
    const count = (counts.get(hash) ?? 0) + change;
    if (count > 0) counts.set(hash, count);
    else counts.delete(hash);
    return count;
  }
}
