import type { ErrorCode, KvError } from '../../../src/core/errors.js';
import {
  DEFAULT_CHANNEL_BOUNDS,
  type ChannelBounds,
} from '../../../src/wire/channel/call-table.js';
import type { Network } from './network.js';
import type { SimProcess } from './process.js';

/** Plain values and copied bytes. Sender and receiver share no memory. */
export type Message = object;

/** Why a call on a channel has no answer. */
export interface NoAnswer {
  readonly code: ErrorCode;
  readonly message: string;
  /** The other side may have it. False: it certainly never arrives. */
  readonly sent: boolean;
}

export type OnReply = (reply: Message | undefined, none: NoAnswer | undefined) => void;

/** A call as the side sees it that serves it. */
export interface IncomingCall {
  readonly body: Message;
  readonly bytes: number;
  /**
   * Shorter than the caller's timeout, so that an answer at the last moment still arrives in time.
   */
  readonly timeoutMs: number;
  reply(body: Message, bytes: number): void;
  /** Called when the caller does not wait any more. */
  onCancel: (() => void) | undefined;
}

/** What answers on a machine. */
export interface Service {
  /** The first message of a channel to whoever connects. */
  greet(): Message;
  serve(call: IncomingCall): void;
}

export type ChannelState =
  | { readonly kind: 'open'; readonly greeting: Message; readonly roundTripMs: number }
  | {
      readonly kind: 'closed';
      readonly code: ErrorCode;
      readonly message: string;
      /** It is not tried again. */
      readonly fatal: boolean;
    };

interface OutgoingCall {
  readonly bytes: number;
  readonly deadlineMs: number;
  readonly onReply: OnReply;
  /** Set on arrival. Only a call that never arrives may be reported as not sent. */
  arrived: boolean;
  replied: boolean;
  withdrawn: boolean;
  /** The other side has been told that nobody waits, perhaps before the call arrived. */
  cancelled: boolean;
  incoming: IncomingCall | undefined;
}

const CONNECT_TIMEOUT_MS = 2_000;
/** As on the real wire, this much of a timeout, and at most a tenth, is kept for the answer. */
const MAX_HEAD_START_MS = 20;

/**
 * A simulated connection that carries many calls at once. Like a real channel, it delivers a call
 * at most once, and answers each exactly once, in any order. A failure says whether the call may
 * have been sent.
 */
export class Channel {
  readonly client: SimProcess;
  /** Called with every change of state, until it is closed from this side. */
  onState: (state: ChannelState) => void = () => {};
  /** Looks at the greeting before the channel is open; an error refuses it. */
  judge: (greeting: Message) => KvError | undefined = () => undefined;
  /** Whether a channel that `judge` refused is tried again. */
  retryRefused = true;
  readonly #network: Network;
  #host: number;
  readonly #callerName: string;
  readonly #bounds: ChannelBounds;
  #server: SimProcess | undefined;
  #listenerServe: ((call: IncomingCall) => void) | undefined;
  #calls = new Map<number, OutgoingCall>();
  #bytes = 0;
  #nextId = 1;
  /** Grows with every connection. Messages of earlier connections are ignored. */
  #epoch = 0;
  #closed = false;
  #onIdle: () => void = () => {};
  #sweepAtMs = Number.POSITIVE_INFINITY;

  constructor(
    network: Network,
    client: SimProcess,
    host: number,
    callerName: string,
    bounds = DEFAULT_CHANNEL_BOUNDS,
  ) {
    this.#network = network;
    this.client = client;
    this.#host = host;
    this.#callerName = callerName;
    this.#bounds = bounds;
  }

  /** Who is at the other end; undefined while it is not open. */
  get server(): SimProcess | undefined {
    return this.#server;
  }

  /** Connects to another machine from now on. */
  moveTo(host: number): void {
    if (host === this.#host) return;
    this.#host = host;
    if (this.#server !== undefined) this.break('the other side has moved');
  }

  /** Tries until it is open or closed. */
  connect(): void {
    if (this.#closed || this.#server !== undefined) return;
    const epoch = ++this.#epoch;
    const { client } = this;
    const startMs = client.clock.monotonicMs();
    const fail = (message: string) => {
      if (this.#epoch !== epoch || this.#closed) return;
      this.#epoch++;
      this.onState({ kind: 'closed', code: 'UNAVAILABLE', message, fatal: false });
      this.#retryLater();
    };
    client.post(CONNECT_TIMEOUT_MS, () => fail('the connection was not made in time'));
    this.#network.carryToHost(client, this.#host, (listener) => {
      if (listener === undefined) {
        client.post(this.#network.delayMs(this.#host, client.host), () =>
          fail('nobody listens there'),
        );
        return;
      }
      const greeting = listener.service.greet();
      this.#network.carry(listener.process, client, 64, () => {
        if (this.#epoch !== epoch || this.#closed || this.#server !== undefined) return;
        if (!listener.process.alive) {
          fail('the other side is gone');
          return;
        }
        this.#epoch++;
        const refusal = this.judge(greeting);
        if (refusal !== undefined) {
          this.#refuse(refusal);
          return;
        }
        this.#server = listener.process;
        this.#listenerServe = (call) => listener.service.serve(call);
        client.say(`${this.#callerName} open to ${listener.process.name}`);
        const roundTripMs = client.clock.monotonicMs() - startMs;
        this.onState({ kind: 'open', greeting, roundTripMs });
      });
    });
  }

  /**
   * Sends a call, and returns its id for {@link cancel}. `onReply` is called exactly once, and
   * never before this returns.
   */
  call(body: Message, bytes: number, timeoutMs: number, onReply: OnReply): number {
    const id = this.#nextId++;
    const { client } = this;
    const server = this.#server;
    const refusal = this.#refusalOf(bytes, timeoutMs);
    if (server === undefined || refusal !== undefined) {
      const [code, message] = refusal ?? ['UNAVAILABLE', 'the channel is not open'];
      client.post(0, () => onReply(undefined, { code, message, sent: false }));
      return id;
    }
    const call: OutgoingCall = {
      bytes,
      deadlineMs: client.clock.monotonicMs() + timeoutMs,
      onReply,
      arrived: false,
      replied: false,
      withdrawn: false,
      cancelled: false,
      incoming: undefined,
    };
    this.#calls.set(id, call);
    this.#bytes += bytes;
    this.#sweepBy(call.deadlineMs);
    const epoch = this.#epoch;
    this.#network.carry(client, server, bytes, () => {
      // Drop duplicates, and calls that were reported as not sent.
      if (call.arrived || call.withdrawn) return;
      call.arrived = true;
      const incoming: IncomingCall = {
        body,
        bytes,
        timeoutMs: timeoutMs - Math.min(timeoutMs / 10, MAX_HEAD_START_MS),
        onCancel: undefined,
        reply: (reply, replyBytes) => {
          if (call.replied) throw new Error(`answered twice: ${JSON.stringify(body)}`);
          call.replied = true;
          call.incoming = undefined;
          this.#network.carry(server, client, replyBytes, () => {
            if (this.#epoch === epoch && this.#take(id) !== undefined) onReply(reply, undefined);
          });
        },
      };
      call.incoming = incoming;
      this.#listenerServe?.(incoming);
      if (call.cancelled) incoming.onCancel?.();
    });
    return id;
  }

  /**
   * Tells the other side that nobody waits. The call is answered CANCELLED, unless it has been
   * answered.
   */
  cancel(id: number): void {
    const server = this.#server;
    const call = this.#take(id);
    if (call === undefined || server === undefined) return;
    const none: NoAnswer = {
      code: 'CANCELLED',
      message: 'the caller canceled the request',
      sent: true,
    };
    this.client.post(0, () => call.onReply(undefined, none));
    this.#network.carry(this.client, server, 16, () => abandon(call));
  }

  /** Ends the connection, answers what is pending, and starts over. */
  break(reason: string): void {
    const { client } = this;
    const server = this.#server;
    if (server === undefined || !client.alive) return;
    this.#server = undefined;
    this.#epoch++;
    client.say(`${this.#callerName} broken: ${reason}`);
    // The channel must be closed before callers learn that their calls have failed.
    client.post(0, () => {
      if (this.#closed) return;
      this.onState({ kind: 'closed', code: 'UNAVAILABLE', message: reason, fatal: false });
    });
    for (const [id, call] of this.#calls) {
      this.#take(id);
      // A call that has not arrived may count as not sent. Then it must never arrive.
      call.withdrawn = !call.arrived && this.#network.stream.chance(0.5);
      const none: NoAnswer = { code: 'UNAVAILABLE', message: reason, sent: !call.withdrawn };
      client.post(0, () => call.onReply(undefined, none));
      // The server notices too, and cancels the calls.
      server.post(this.#network.delayMs(client.host, server.host), () => abandon(call));
    }
    this.#retryLater();
  }

  /**
   * Lets calls under way finish for up to `graceMs`, then closes; what is left fails as if the
   * channel had broken.
   */
  async close(graceMs: number): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    if (this.#calls.size > 0) {
      await new Promise<void>((resolve) => {
        this.#onIdle = resolve;
        this.client.post(graceMs, resolve);
      });
    }
    this.break('the channel was closed');
    this.#network.forget(this);
  }

  /** Why an open channel refuses to send a call. */
  #refusalOf(bytes: number, timeoutMs: number): [ErrorCode, string] | undefined {
    if (this.#closed) return ['UNAVAILABLE', 'the channel was closed'];
    if (timeoutMs <= 0) return ['TIMED_OUT', 'not sent by the deadline'];
    const { size } = this.#calls;
    // A single call passes whatever its size, or it never would.
    const isFull = size > 0 && this.#bytes + bytes > this.#bounds.bytes;
    if (size < this.#bounds.calls && !isFull) return undefined;
    return ['OVERLOADED', `${size} calls and ${this.#bytes} bytes are under way`];
  }

  /** Removes a call that is about to be answered. Undefined if it was answered already. */
  #take(id: number): OutgoingCall | undefined {
    const call = this.#calls.get(id);
    if (call === undefined) return undefined;
    this.#calls.delete(id);
    this.#bytes -= call.bytes;
    if (this.#calls.size === 0) this.#onIdle();
    return call;
  }

  #refuse({ code, message }: KvError): void {
    this.client.say(`${this.#callerName} refused: ${message}`);
    this.onState({ kind: 'closed', code, message, fatal: !this.retryRefused });
    if (this.retryRefused) this.#retryLater();
  }

  #retryLater(): void {
    const { low, high } = this.#network.reconnectMs;
    this.client.post(this.client.random.between(low, high), () => this.connect());
  }

  /** One timer for the earliest deadline, not one for each call. */
  #sweepBy(deadlineMs: number): void {
    if (this.#sweepAtMs <= deadlineMs) return;
    this.#sweepAtMs = deadlineMs;
    const waitMs = Math.max(1, Math.ceil(deadlineMs - this.client.clock.monotonicMs()));
    this.client.post(waitMs, () => {
      if (this.#sweepAtMs !== deadlineMs) return;
      this.#sweepAtMs = Number.POSITIVE_INFINITY;
      const nowMs = this.client.clock.monotonicMs();
      let earliestMs = Number.POSITIVE_INFINITY;
      for (const [id, call] of this.#calls) {
        if (call.deadlineMs <= nowMs) {
          this.#take(id);
          const message = 'no answer by the deadline';
          call.onReply(undefined, { code: 'TIMED_OUT', message, sent: true });
        } else {
          earliestMs = Math.min(earliestMs, call.deadlineMs);
        }
      }
      if (earliestMs !== Number.POSITIVE_INFINITY) this.#sweepBy(earliestMs);
    });
  }
}

/** Cancels the call on the server. If it has not arrived yet, it is cancelled on arrival. */
function abandon(call: OutgoingCall): void {
  if (call.cancelled) return;
  call.cancelled = true;
  call.incoming?.onCancel?.();
}
