import { hash32 } from '../../../src/core/records/hash.js';
import { versionOf } from '../../../src/core/records/record.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Welcome } from '../../../src/io/messages/link.js';
import {
  isReplicaFailure,
  type ApplyResponse,
  type ApplyCall,
  type ApplySource,
  type Incarnations,
  type Peer,
  type PeerEvents,
  type PingResponse,
  type PingRequest,
  type PrepareResponse,
  type PrepareCall,
  type ReadResponse,
  type ReadCall,
  type ReplicaFailure,
  type ReplicaPage,
  type ReplicaScan,
} from '../../../src/io/messages/peer.js';
import type {
  RpcKind,
  RpcResponse,
  RpcRequest,
  SeedResponse,
} from '../../../src/io/messages/peer-rpcs.js';
import { queryConnectedSeed } from '../../../src/wire/links/seed.js';
import type { Channel, IncomingCall, NoAnswer } from './channel.js';
import type { SimProcess } from './process.js';

/** The calls of the peer port as messages. Their bytes are copies. */
export type PeerMessage =
  | {
      readonly kind: 'apply';
      readonly key: Uint8Array;
      readonly record: Uint8Array;
      readonly source: ApplySource;
      readonly horizon: Uint8Array;
      readonly guard: ApplyCall['guard'];
      readonly placementVersion: number;
      readonly traceparent: Uint8Array;
    }
  | {
      readonly kind: 'read';
      readonly key: Uint8Array;
      readonly part: 'record' | 'header';
      readonly placementVersion: number;
      readonly traceparent: Uint8Array;
    }
  | {
      readonly kind: 'prepare';
      readonly key: Uint8Array;
      readonly ballot: Uint8Array;
      readonly above: Uint8Array;
      readonly known: Uint8Array;
      readonly placementVersion: number;
      readonly traceparent: Uint8Array;
    }
  | { readonly kind: 'replica-scan'; readonly scan: ReplicaScan }
  | { readonly kind: 'peer-ping'; readonly request: PingRequest }
  | { readonly kind: 'ask'; readonly ask: RpcKind; readonly request: object };

const PEER_KINDS: ReadonlySet<string> = new Set<PeerMessage['kind']>([
  'apply',
  'read',
  'prepare',
  'replica-scan',
  'peer-ping',
  'ask',
]);

/** Whether a message to a node comes from another node; the others come from clients. */
export function isOfPeer(message: object): message is PeerMessage {
  return 'kind' in message && PEER_KINDS.has(message.kind as string);
}

/** What a node says of itself when it greets, and with every answer to another node. */
export interface SenderState {
  readonly incarnations: Incarnations;
  readonly commitCounter: number;
}

/** What a node says to whoever connects. SDKs are told the welcome only. */
export interface Greeting extends SenderState {
  readonly welcome: Welcome;
}

interface Answered extends SenderState {
  readonly answer: object;
}

/** Bytes beside keys and records that a message has, roughly. */
const CALL_BYTES = 40;

/**
 * Another node's replica, over a simulated channel: the twin of `wire/links/peer-link.ts`, with the
 * same failure kinds.
 */
export function createSimPeer(
  nodeId: string,
  process: SimProcess,
  channel: Channel,
  events: PeerEvents,
): Peer {
  let heard: Incarnations | undefined;
  const hear = ({ incarnations, commitCounter }: SenderState): void => {
    if (incarnations !== heard) {
      heard = incarnations;
      events.onIncarnations(copyOf(incarnations));
    }
    events.onCommitCounter(commitCounter);
  };
  channel.judge = (message) => {
    const greeting = message as Greeting;
    const refusal = events.onGreeted(greeting.welcome.clusterIdentity ?? '');
    if (refusal !== undefined) return refusal;
    heard = undefined;
    hear(greeting);
    return undefined;
  };
  channel.onState = ({ kind }) => {
    if (kind === 'open') events.onConnected();
  };
  const leftMs = (deadlineMs: number) => deadlineMs - process.clock.monotonicMs();
  const ask = (
    message: PeerMessage,
    bytes: number,
    deadlineMs: number,
    deliver: (answer: object) => void,
  ) => {
    channel.call(message, bytes, leftMs(deadlineMs), (reply, none) => {
      if (none !== undefined) {
        deliver(failureOf(none));
        return;
      }
      const { answer, ...sender } = reply as Answered;
      // A real channel delivers answers in the order in which they were given: none arrives after
      // news of a later incarnation.
      if (isOlderIncarnation(sender.incarnations, heard)) {
        const why = 'it was answered in an earlier incarnation';
        deliver(failureOf({ code: 'UNAVAILABLE', message: why, sent: true }));
        return;
      }
      hear(sender);
      deliver(answer);
    });
  };
  return {
    nodeId,
    get connected() {
      return channel.server !== undefined;
    },
    apply(call, slot) {
      const { source, placementVersion } = call;
      const horizon = Uint8Array.from(call.horizon);
      const key = Uint8Array.from(call.key);
      const record = Uint8Array.from(call.record);
      const bytes = CALL_BYTES + key.length + record.length;
      const traceparent = Uint8Array.from(call.traceparent);
      const guard = copyOf(call.guard);
      const facts = { key, record, source, horizon, guard, placementVersion, traceparent };
      ask({ kind: 'apply', ...facts }, bytes, call.deadlineMs, (answer) =>
        call.onApplied(slot, answer as ApplyResponse),
      );
    },
    read(call, slot, part) {
      const key = Uint8Array.from(call.key);
      const { placementVersion } = call;
      const traceparent = Uint8Array.from(call.traceparent);
      const message: PeerMessage = { kind: 'read', key, part, placementVersion, traceparent };
      ask(message, CALL_BYTES + key.length, call.deadlineMs, (answer) =>
        call.onRead(slot, answer as ReadResponse),
      );
    },
    prepare(call, slot) {
      const key = Uint8Array.from(call.key);
      const ballot = Uint8Array.from(call.ballot);
      const above = Uint8Array.from(call.above);
      const known = Uint8Array.from(call.known);
      const { placementVersion } = call;
      const traceparent = Uint8Array.from(call.traceparent);
      const facts = { key, ballot, above, known, placementVersion, traceparent };
      ask(
        { kind: 'prepare', ...facts },
        CALL_BYTES + key.length + known.length,
        call.deadlineMs,
        (answer) => call.onPrepared(slot, answer as PrepareResponse),
      );
    },
    scan: (request, deadlineMs) =>
      new Promise<ReplicaPage | ReplicaFailure>((resolve) => {
        const scan: ReplicaScan = {
          ...request,
          gte: Uint8Array.from(request.gte),
          lt: Uint8Array.from(request.lt),
          partitions: Uint8Array.from(request.partitions),
          whole: Uint8Array.from(request.whole),
        };
        ask({ kind: 'replica-scan', scan }, CALL_BYTES + 64, deadlineMs, (answer) =>
          resolve(answer as ReplicaPage | ReplicaFailure),
        );
      }),
    ping: (request, deadlineMs) =>
      new Promise<PingResponse | ReplicaFailure>((resolve) => {
        ask({ kind: 'peer-ping', request: copyOf(request) }, CALL_BYTES, deadlineMs, (answer) =>
          resolve(answer as PingResponse | ReplicaFailure),
        );
      }),
    callRpc: <K extends RpcKind>(kind: K, request: RpcRequest<K>, deadlineMs: number) =>
      new Promise<RpcResponse<K> | ReplicaFailure>((resolve) => {
        const message: PeerMessage = { kind: 'ask', ask: kind, request: copyOf(request) };
        ask(message, CALL_BYTES, deadlineMs, (answer) =>
          resolve(answer as RpcResponse<K> | ReplicaFailure),
        );
      }),
  };
}

/** The twin of `wire/links/seed.ts`. It closes the channel. */
export function askSimSeed(
  from: string,
  process: SimProcess,
  channel: Channel,
  deadlineMs: number,
): Promise<SeedResponse | ReplicaFailure> {
  return new Promise<SeedResponse | ReplicaFailure>((resolve) => {
    const seed = createSimPeer('', process, channel, {
      onGreeted: () => undefined,
      onConnected: () => resolve(queryConnectedSeed(seed, from, deadlineMs)),
      onIncarnations() {},
      onCommitCounter() {},
    });
    const silence = failureOf({ code: 'UNAVAILABLE', message: 'no answer', sent: false });
    process.timers.after(deadlineMs - process.clock.monotonicMs(), () => resolve(silence));
  }).finally(() => void channel.close(0));
}

export function greetingOf(
  welcome: Welcome,
  { incarnations, commitCounter }: SenderState,
): Greeting {
  return { welcome, incarnations, commitCounter };
}

/**
 * The serving side: hands a call that arrived to the node's own replica, and sends its answer back.
 */
export function servePeerCall(
  replica: Peer,
  sender: SenderState,
  process: SimProcess,
  incoming: IncomingCall,
): void {
  const call: IncomingCall = {
    body: incoming.body,
    bytes: incoming.bytes,
    timeoutMs: incoming.timeoutMs,
    onCancel: undefined,
    reply: (answer, bytes) => {
      const { incarnations, commitCounter } = sender;
      incoming.reply({ answer, incarnations, commitCounter } satisfies Answered, bytes);
    },
  };
  const message = call.body as PeerMessage;
  const deadlineMs = process.clock.monotonicMs() + call.timeoutMs;
  switch (message.kind) {
    case 'apply':
      replica.apply(new ArrivedApply(message, deadlineMs, call, process), 0);
      return;
    case 'read':
      replica.read(new ArrivedRead(message, deadlineMs, call, process), 0, message.part);
      return;
    case 'prepare':
      replica.prepare(new ArrivedPrepare(message, deadlineMs, call, process), 0);
      return;
    case 'replica-scan':
      void answerScan(replica, message.scan, deadlineMs, call);
      return;
    case 'peer-ping':
      void answerPing(replica, message.request, deadlineMs, call);
      return;
    case 'ask':
      void answerAsk(replica, message.ask, message.request, deadlineMs, call);
  }
}

async function answerScan(
  replica: Peer,
  request: ReplicaScan,
  deadlineMs: number,
  call: IncomingCall,
): Promise<void> {
  const page = await replica.scan(request, deadlineMs);
  call.reply(copyOf(page), CALL_BYTES);
}

async function answerPing(
  replica: Peer,
  request: PingRequest,
  deadlineMs: number,
  call: IncomingCall,
): Promise<void> {
  call.reply(await replica.ping(request, deadlineMs), CALL_BYTES);
}

async function answerAsk(
  replica: Peer,
  kind: RpcKind,
  request: object,
  deadlineMs: number,
  call: IncomingCall,
): Promise<void> {
  const answer = await replica.callRpc(kind, request as RpcRequest<RpcKind>, deadlineMs);
  call.reply(copyOf(answer), CALL_BYTES);
}

class ArrivedApply implements ApplyCall {
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly record: Uint8Array;
  readonly source: ApplySource;
  readonly horizon: Uint8Array;
  readonly guard: ApplyCall['guard'];
  readonly placementVersion: number;
  readonly traceparent: Uint8Array;

  constructor(
    message: PeerMessage & { kind: 'apply' },
    readonly deadlineMs: number,
    readonly call: IncomingCall,
    readonly process: SimProcess,
  ) {
    this.key = message.key;
    this.keyHash = hash32(message.key);
    this.record = message.record;
    this.source = message.source;
    this.horizon = message.horizon;
    this.guard = message.guard;
    this.placementVersion = message.placementVersion;
    this.traceparent = message.traceparent;
  }

  onApplied(_slot: number, answer: ApplyResponse): void {
    tell(this.process, `${this.source} of`, this.key, this.record, answer);
    const copied: ApplyResponse =
      answer.kind === 'kept' ? { kind: 'kept', header: Uint8Array.from(answer.header) } : answer;
    this.call.reply(copied, CALL_BYTES);
  }
}

class ArrivedPrepare implements PrepareCall {
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly ballot: Uint8Array;
  readonly above: Uint8Array;
  readonly known: Uint8Array;
  readonly placementVersion: number;
  readonly traceparent: Uint8Array;

  constructor(
    message: PeerMessage & { kind: 'prepare' },
    readonly deadlineMs: number,
    readonly call: IncomingCall,
    readonly process: SimProcess,
  ) {
    this.key = message.key;
    this.keyHash = hash32(message.key);
    this.ballot = message.ballot;
    this.above = message.above;
    this.known = message.known;
    this.placementVersion = message.placementVersion;
    this.traceparent = message.traceparent;
  }

  onPrepared(_slot: number, answer: PrepareResponse): void {
    tell(this.process, 'prepare of', this.key, undefined, answer);
    const copied = copyOf(answer);
    this.call.reply(copied, CALL_BYTES);
  }
}

class ArrivedRead implements ReadCall {
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly placementVersion: number;
  readonly traceparent: Uint8Array;

  constructor(
    message: PeerMessage & { kind: 'read' },
    readonly deadlineMs: number,
    readonly call: IncomingCall,
    readonly process: SimProcess,
  ) {
    this.key = message.key;
    this.keyHash = hash32(message.key);
    this.placementVersion = message.placementVersion;
    this.traceparent = message.traceparent;
  }

  onRead(_slot: number, answer: ReadResponse): void {
    const header = answer.kind === 'found' ? answer.header : undefined;
    tell(this.process, 'read of', this.key, header, answer);
    this.call.reply(copyOf(answer), CALL_BYTES);
  }
}

function isOlderIncarnation(incarnations: Incarnations, heard: Incarnations | undefined): boolean {
  return heard !== undefined && Buffer.compare(incarnations.incarnation, heard.incarnation) < 0;
}

/** A deep copy of plain data. It is several times as fast as `structuredClone`. */
function copyOf<T>(value: T): T {
  if (typeof value !== 'object' || value === null) return value;
  if (value instanceof Uint8Array) return new Uint8Array(value) as T;
  if (Array.isArray(value)) return value.map(copyOf) as T;
  if (value.constructor !== Object) return structuredClone(value);
  const copy = { ...value };
  for (const name in copy) if (typeof copy[name] === 'object') copy[name] = copyOf(copy[name]);
  return copy;
}

function failureOf({ code, message, sent }: NoAnswer): ReplicaFailure {
  return { kind: sent ? 'failed' : 'unreachable', code, message };
}

/** A line of the readable trace, where there is one. */
function tell(
  process: SimProcess,
  what: string,
  key: Uint8Array,
  header: Uint8Array | undefined,
  answer: ApplyResponse | PrepareResponse | ReadResponse,
): void {
  if (!process.kernel.trace.textual) return;
  const version = header === undefined ? '' : formatVersion(versionOf(header));
  const why = isReplicaFailure(answer) ? ` ${answer.code}` : '';
  process.say(`${what} ${Buffer.from(key).toString()} ${version}: ${answer.kind}${why}`);
}
