import type {
  ApplyResponse,
  ApplyCall,
  Peer,
  ReadResponse,
  ReadCall,
  ReplicaFailure,
} from '../../../src/io/messages/peer.js';
import type { RpcKind, RpcResponse, RpcRequest } from '../../../src/io/messages/peer-rpcs.js';
import type { VirtualTime } from '../../support/virtual-time.js';

const CUT_OFF: ReplicaFailure = { kind: 'failed', code: 'UNAVAILABLE', message: 'channel broken' };

const LATE: ReplicaFailure = { kind: 'failed', code: 'TIMED_OUT', message: 'no answer in time' };

/** A replica behind a network. Each call takes time, is counted, and may fail. */
export class FarPeer implements Peer {
  readonly nodeId: string;
  connected = true;
  /** From the next call on, the connection is broken. */
  cut = false;
  delayMs = 1;
  /** From the next call on, packets are lost silently, so calls reach their deadline. */
  silent = false;
  /** Returns a failure with which to answer a call, or undefined to carry the call out. */
  failing: (kind: RpcKind | 'apply' | 'read') => ReplicaFailure | undefined = () => undefined;
  /** Lets a test change the reply to an RPC. */
  alterReply: (kind: RpcKind, request: object, reply: object) => object = (
    _kind,
    _request,
    reply,
  ) => reply;
  /** Confirms copies without storing them. */
  dropsApplies = false;
  /** The kinds of the RPCs that were called, in order. */
  readonly asked: RpcKind[] = [];
  applies = 0;
  reads = 0;
  readsAtOnce = 0;
  mostReadsAtOnce = 0;

  constructor(
    private readonly replica: Peer,
    private readonly time: VirtualTime,
  ) {
    this.nodeId = replica.nodeId;
  }

  apply(call: ApplyCall, slot: number): void {
    this.applies += 1;
    this.#travel(() => {
      const failure = this.#failure('apply');
      const onApplied = (answer: ApplyResponse): void => {
        this.#travel(() => call.onApplied(slot, this.cut ? CUT_OFF : answer));
      };
      if (this.dropsApplies) onApplied({ kind: 'applied' });
      else if (failure === undefined) {
        const { key, keyHash, record, source, horizon, deadlineMs, placementVersion, traceparent } =
          call;
        this.replica.apply(
          {
            key,
            keyHash,
            record,
            source,
            horizon,
            deadlineMs,
            placementVersion,
            traceparent,
            onApplied: (_, answer) => onApplied(answer),
          },
          0,
        );
      } else onApplied(failure);
    });
  }

  prepare(): void {
    throw new Error('a FarPeer does not support prepares');
  }

  read(call: ReadCall, slot: number, part: 'record' | 'header'): void {
    this.reads += 1;
    this.readsAtOnce += 1;
    this.mostReadsAtOnce = Math.max(this.mostReadsAtOnce, this.readsAtOnce);
    if (this.silent) {
      void this.#lateAt(call.deadlineMs).then((late) => call.onRead(slot, late));
      return;
    }
    this.#travel(() => {
      const failure = this.#failure('read');
      const onRead = (answer: ReadResponse): void => {
        this.#travel(() => {
          this.readsAtOnce -= 1;
          call.onRead(slot, this.cut ? CUT_OFF : answer);
        });
      };
      const { key, keyHash, deadlineMs, placementVersion, traceparent } = call;
      const inner: ReadCall = {
        key,
        keyHash,
        deadlineMs,
        placementVersion,
        traceparent,
        onRead: (_, answer) => onRead(answer),
      };
      if (failure === undefined) this.replica.read(inner, 0, part);
      else onRead(failure);
    });
  }

  async callRpc<K extends RpcKind>(
    kind: K,
    request: RpcRequest<K>,
    deadlineMs: number,
  ): Promise<RpcResponse<K> | ReplicaFailure> {
    this.asked.push(kind);
    if (this.silent) return this.#lateAt(deadlineMs);
    await this.#wait();
    const failure = this.#failure(kind);
    if (failure !== undefined) return failure;
    const reply = await this.replica.callRpc(kind, request, deadlineMs);
    await this.#wait();
    if (this.cut) return CUT_OFF;
    return this.alterReply(kind, request, reply) as typeof reply;
  }

  async scan(...call: Parameters<Peer['scan']>): ReturnType<Peer['scan']> {
    await this.#wait();
    return this.#failure('read') ?? this.replica.scan(...call);
  }

  ping(): Promise<never> {
    throw new Error('a FarPeer does not support pings');
  }

  #failure(kind: RpcKind | 'apply' | 'read'): ReplicaFailure | undefined {
    return this.cut ? CUT_OFF : this.failing(kind);
  }

  #lateAt(deadlineMs: number): Promise<ReplicaFailure> {
    const { clock, timers } = this.time;
    return new Promise((resolve) => {
      timers.after(deadlineMs - clock.monotonicMs(), () => resolve(LATE));
    });
  }

  #wait(): Promise<void> {
    return new Promise((resolve) => {
      this.#travel(resolve);
    });
  }

  #travel(arrive: () => void): void {
    this.time.timers.after(this.delayMs, arrive);
  }
}
