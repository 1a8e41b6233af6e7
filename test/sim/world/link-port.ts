import type { CallSignal } from '../../../src/core/cancellation.js';
import type { Consistency } from '../../../src/core/quorums/consistency.js';
import { KvError, type ErrorCode, type Outcome } from '../../../src/core/errors.js';
import { encodeRecord, versionOf } from '../../../src/core/records/record.js';
import { formatVersion, readVersion, type Version } from '../../../src/core/records/version.js';
import type { Coordinator, Operation } from '../../../src/coordinator/request.js';
import {
  type CallKind,
  type Link,
  type Linker,
  type NodeResponse,
  type NodeCall,
  type NodeFailure,
  type NodePage,
  type NodePong,
  type PageRequest,
  type Welcome,
  DEFAULT_CALL_OPTIONS,
  type CallOptions,
} from '../../../src/io/messages/link.js';
import type { ChannelBounds } from '../../../src/wire/channel/call-table.js';
import type { Channel, IncomingCall, NoAnswer } from './channel.js';
import type { Network } from './network.js';
import type { Greeting } from './peer-port.js';
import { START_WALL_MS, type SimProcess } from './process.js';

/** A message from an SDK to a node: a call of the link port, with its bytes copied. */
export type NodeMessage =
  | {
      readonly kind: CallKind;
      readonly key: Uint8Array;
      readonly record: Uint8Array;
      readonly options: CallOptions;
      readonly fresh: boolean;
    }
  | { readonly kind: 'scan'; readonly scan: PageRequest }
  | UnstampedPut
  | { readonly kind: 'ping' };

/** A write from a client of the unary service. The client has no clock, so the node stamps it. */
export interface UnstampedPut {
  readonly kind: 'unstamped-put';
  readonly key: Uint8Array;
  /** Undefined for a delete. */
  readonly value: Uint8Array | undefined;
  readonly level: Consistency;
  readonly zone: string;
  /** Called when the node takes the stamp, so that the history can record it. */
  readonly onStamp: (version: string) => void;
}

export interface SimPage extends NodePage {
  /** For a watch: how far the node's clock was ahead when it answered. */
  readonly clockErrorMs?: number;
}

export interface UnstampedAnswer {
  readonly code: ErrorCode | undefined;
  readonly outcome: Outcome;
  /** The version at which the write took effect, if that differs from its stamp. */
  readonly version?: string;
}

/** Sees every call of one client to a node, and every answer, as they pass. */
export interface LinkWitness {
  sent(call: NodeCall, nodeHost: number): void;
  answered(call: NodeCall, answer: NodeResponse): void;
}

/** The parts of a node that serve SDKs. */
export interface ServingNode {
  readonly coordinator: Coordinator;
  welcome(): Welcome;
  /** Sees every stamp that the node takes from its clock. */
  onStamp(version: string): void;
}

const NO_BYTES = new Uint8Array(0);
const CALL_BYTES = 60;

/**
 * Connects an SDK to the simulated network. It stands in for `wire/links/node-link.ts`, and fails
 * in the same ways. `hostOf` resolves endpoints.
 */
export function createSimLinker(
  network: Network,
  process: SimProcess,
  hostOf: (endpoint: string) => number | undefined,
  witness: LinkWitness,
  bounds?: ChannelBounds,
): Linker {
  return {
    open(endpoint, onState, clusterIdentity = () => '') {
      const host = hostOf(endpoint);
      if (host === undefined) throw new Error(`no machine has the endpoint ${endpoint}`);
      const channel = network.open(process, host, 'link', bounds);
      const link = new SimLink(endpoint, host, channel, witness);
      channel.retryRefused = false;
      channel.judge = (greeting) => refusalOf((greeting as Greeting).welcome, clusterIdentity());
      channel.onState = (state) => {
        if (state.kind === 'open') {
          link.welcome = (state.greeting as Greeting).welcome;
          const { roundTripMs } = state;
          onState({ kind: 'open', welcome: link.welcome, roundTripMs });
        } else {
          link.welcome = undefined;
          onState(state);
        }
      };
      return link;
    },
  };
}

/** Refuses a link to the wrong cluster. Here the client side checks; over gRPC the node does. */
function refusalOf(welcome: Welcome, meant: string): KvError | undefined {
  const { clusterIdentity = '', nodeId } = welcome;
  if (meant === '' || clusterIdentity === '' || meant === clusterIdentity) return undefined;
  return new KvError('WRONG_CLUSTER', `node ${nodeId} belongs to another cluster`);
}

class SimLink implements Link {
  welcome: Welcome | undefined;
  readonly #ids = new Map<NodeCall, number>();

  constructor(
    readonly endpoint: string,
    readonly host: number,
    readonly channel: Channel,
    readonly witness: LinkWitness,
  ) {}

  send(call: NodeCall): void {
    const message: NodeMessage = {
      kind: call.kind,
      key: Uint8Array.from(call.key),
      record: Uint8Array.from(call.record),
      options: copyOfOptions(call.options),
      fresh: call.fresh,
    };
    this.witness.sent(call, this.host);
    const bytes =
      CALL_BYTES + message.key.length + message.record.length + message.options.expect.length;
    const id = this.channel.call(message, bytes, call.timeoutMs, (reply, none) => {
      if (this.#ids.get(call) === id) this.#ids.delete(call);
      const answer = none === undefined ? (reply as NodeResponse) : noAnswer(none, call.kind);
      this.witness.answered(call, answer);
      call.onResponse(answer);
    });
    this.#ids.set(call, id);
  }

  cancel(call: NodeCall): void {
    const id = this.#ids.get(call);
    if (id !== undefined) this.channel.cancel(id);
  }

  fetchPage(request: PageRequest, signal?: CallSignal): Promise<NodePage | NodeFailure> {
    return new Promise((resolve) => {
      const scan = copyOfRequest(request);
      const onAbort = () => this.channel.cancel(id);
      const message: NodeMessage = { kind: 'scan', scan };
      const id = this.channel.call(message, CALL_BYTES, request.timeoutMs, (reply, none) => {
        signal?.removeEventListener('abort', onAbort);
        resolve(none === undefined ? (reply as NodePage | NodeFailure) : noPage(none));
      });
      signal?.addEventListener('abort', onAbort);
      if (signal?.aborted === true) onAbort();
    });
  }

  ping(timeoutMs: number): Promise<NodePong | NodeFailure> {
    return new Promise((resolve) => {
      this.channel.call({ kind: 'ping' }, CALL_BYTES, timeoutMs, (reply, none) => {
        resolve(none === undefined ? (reply as NodePong) : noPage(none));
      });
    });
  }

  close(graceMs: number): Promise<void> {
    this.welcome = undefined;
    return this.channel.close(graceMs);
  }
}

/** The serving side: hands a call that arrived to the coordinator, and sends its answer back. */
export function serveNodeCall(node: ServingNode, process: SimProcess, call: IncomingCall): void {
  const message = call.body as NodeMessage;
  const deadlineMs = process.clock.monotonicMs() + call.timeoutMs;
  switch (message.kind) {
    case 'get':
    case 'put':
    case 'commit':
    case 'commit-outcome':
    case 'outcome': {
      const operation = new ArrivedOperation(message, deadlineMs, call, process);
      call.onCancel = () => node.coordinator.cancel(operation);
      node.coordinator.execute(operation);
      return;
    }
    case 'scan': {
      const abort = new AbortController();
      call.onCancel = () => abort.abort();
      void answerScan(node, message.scan, deadlineMs, abort.signal, call, process);
      return;
    }
    case 'unstamped-put':
      void answerUnstamped(node, message, deadlineMs, call);
      return;
    case 'ping': {
      const { wallMs, quarantined, placementVersion } = node.welcome();
      call.reply({ kind: 'pong', wallMs, quarantined, placementVersion }, CALL_BYTES);
    }
  }
}

const copy = (bytes: Uint8Array) => Uint8Array.from(bytes);

function copyOfRequest(request: PageRequest): PageRequest {
  if (request.kind === 'group-poll') return { ...request };
  if (request.kind === 'lock-wait')
    return { ...request, lockKey: copy(request.lockKey), ticket: copy(request.ticket) };
  return { ...request, gte: copy(request.gte), lt: copy(request.lt), token: copy(request.token) };
}

async function answerScan(
  node: ServingNode,
  request: PageRequest,
  deadlineMs: number,
  signal: CallSignal,
  call: IncomingCall,
  process: SimProcess,
): Promise<void> {
  const page = await node.coordinator.page(request, deadlineMs, signal);
  const told = (request.kind === 'watch' || request.kind === 'group-poll') && {
    clockErrorMs: process.clock.wallMs() - START_WALL_MS - process.kernel.nowMs,
  };
  call.reply(page.kind === 'page' ? { ...copyOfPage(page), ...told } : page, CALL_BYTES);
}

async function answerUnstamped(
  node: ServingNode,
  put: UnstampedPut,
  deadlineMs: number,
  call: IncomingCall,
): Promise<void> {
  call.reply(await stampAndPut(node, put, deadlineMs), CALL_BYTES);
}

/** Handles a write as the unary service does (`wire/server/kv-service.ts`). */
export async function stampAndPut(
  node: ServingNode,
  put: UnstampedPut,
  deadlineMs: number,
): Promise<UnstampedAnswer> {
  const { key, value, level, zone } = put;
  let version: Version;
  try {
    version = await node.coordinator.stamp();
  } catch (error) {
    if (error instanceof KvError) return { code: error.code, outcome: error.outcome };
    throw error;
  }
  const stamp = formatVersion(version);
  node.onStamp(stamp);
  put.onStamp(stamp);
  const tombstone = value === undefined;
  const record = encodeRecord(key, { version, tombstone, value: value ?? NO_BYTES });
  return new Promise((resolve) => {
    node.coordinator.execute({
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

class ArrivedOperation implements Operation {
  readonly kind: CallKind;
  readonly key: Uint8Array;
  readonly record: Uint8Array;
  readonly options: CallOptions;
  readonly fresh: boolean;

  constructor(
    message: NodeMessage & { kind: CallKind },
    readonly deadlineMs: number,
    readonly call: IncomingCall,
    readonly process: SimProcess,
  ) {
    this.kind = message.kind;
    this.key = message.key;
    this.record = message.record;
    this.options = message.options;
    this.fresh = message.fresh;
  }

  onResponse(answer: NodeResponse): void {
    this.call.onCancel = undefined;
    if (this.process.kernel.trace.textual) {
      const key = Buffer.from(this.key).toString();
      const outcome = answer.code === undefined ? 'ok' : `${answer.code} ${answer.outcome}`;
      const held = this.kind === 'put' ? this.record : answer.record;
      const version = held === undefined ? '' : formatVersion(versionOf(held));
      this.process.say(
        `coordinated ${this.kind} ${key} ${this.options.level} ${version}: ${outcome}`,
      );
    }
    const copied: NodeResponse = {
      ...answer,
      record: answer.record === undefined ? undefined : Uint8Array.from(answer.record),
      shadow: answer.shadow === undefined ? undefined : Uint8Array.from(answer.shadow),
      ...(answer.version === undefined ? {} : { version: Uint8Array.from(answer.version) }),
    };
    this.call.reply(copied, CALL_BYTES + (copied.record?.length ?? 0));
  }
}

/** The SDK's object may have extra fields. This copies only the options, including their bytes. */
function copyOfOptions(options: CallOptions): CallOptions {
  const names = [...Object.keys(DEFAULT_CALL_OPTIONS), 'level'] as (keyof CallOptions)[];
  const copies = names.map((name) => {
    const said = options[name];
    return [name, said instanceof Uint8Array ? Uint8Array.from(said) : said];
  });
  return Object.fromEntries(copies) as CallOptions;
}

function copyOfPage(page: NodePage): NodePage {
  return {
    ...page,
    entries: page.entries.map(({ key, record }) => ({
      key: Uint8Array.from(key),
      record: Uint8Array.from(record),
    })),
    token: Uint8Array.from(page.token),
  };
}

function noAnswer({ code, message, sent }: NoAnswer, kind: CallKind): NodeResponse {
  // A get changes nothing, so its outcome is `none` even if it was sent.
  const outcome = sent && kind !== 'get' ? 'unknown' : 'none';
  return { code, outcome, message, record: undefined, shadow: undefined, receipt: undefined };
}

function noPage({ code, message }: NoAnswer): NodeFailure {
  return { kind: 'failure', code, outcome: 'none', message };
}
