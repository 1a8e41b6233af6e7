import type { Coordinator, Operation } from '../../src/coordinator/request.js';
import { DEFAULT_LIMITS } from '../../src/core/limits.js';
import { systemClock } from '../../src/io/ports/clock.js';
import type { ClusterFacts, Link, NodeCall, Welcome } from '../../src/io/messages/link.js';
import { silentLog } from '../../src/io/ports/log.js';
import type { Incarnations, Peer } from '../../src/io/messages/peer.js';
import { systemRandom } from '../../src/io/ports/random.js';
import { systemTimers } from '../../src/io/ports/timers.js';
import { startServer } from '../../src/node/server.js';
import type { SenderState } from '../../src/wire/channel/channel-host.js';
import { PeerLink } from '../../src/wire/links/peer-link.js';
import { createGrpcLinker } from '../../src/wire/links/node-link.js';
import { idleObserver } from '../features/observability/idle-observer.js';
import { NO_SIZES } from '../support/record-sizes.js';
import { NO_FAULTS } from '../../src/wire/links/link-faults.js';
import { STANDALONE_SERVER } from '../support/fake-node.js';

const system = { clock: systemClock, timers: systemTimers, random: systemRandom };
/** A node that calls another. */
export interface Caller {
  readonly nodeId: string;
  readonly facts: ClusterFacts;
  readonly release: string;
}

export interface Relay {
  readonly endpoint: string;
  close(): Promise<void>;
}

/**
 * A server of this build that forwards each call to `target` through this build's links. So every
 * message of a release is decoded and encoded again, in both directions. If both sides receive what
 * they would without the relay, this build can replace either. Resolves when it has connected to
 * `target` as `caller`.
 */
export async function startRelay(
  target: string,
  { nodeId, facts, release }: Caller,
): Promise<Relay> {
  let incarnations: Incarnations = { incarnation: new Uint8Array(0), known: [] };
  let commitCounter = 0;
  const [link, welcome] = await openLink(target, facts.clusterIdentity);
  const peer = new PeerLink({
    ...system,
    nodeId: welcome.nodeId,
    address: target,
    selfId: nodeId,
    onState: () => {},
    faults: NO_FAULTS,
    facts,
    clusterIdentity: () => facts.clusterIdentity ?? '',
    limits: DEFAULT_LIMITS,
    onIncarnations: (heard) => (incarnations = heard),
    onCommitCounter: (heard) => (commitCounter = heard),
  });
  while (!peer.connected) {
    if (peer.state.kind === 'refused') throw new Error(peer.state.reason);
    await new Promise((resolve) => setImmediate(resolve));
  }
  const replica: Peer & SenderState = {
    nodeId: welcome.nodeId,
    connected: true,
    get incarnations() {
      return incarnations;
    },
    get commitCounter() {
      return commitCounter;
    },
    apply: (call, slot) => peer.apply(call, slot),
    read: (call, slot, part) => peer.read(call, slot, part),
    prepare: (call, slot) => peer.prepare(call, slot),
    scan: (request, deadlineMs) => peer.scan(request, deadlineMs),
    ping: (request, deadlineMs) => peer.ping(request, deadlineMs),
    callRpc: (kind, request, deadlineMs) => peer.callRpc(kind, request, deadlineMs),
  };
  const server = await startServer({
    ...STANDALONE_SERVER,
    observer: idleObserver(),
    sizes: NO_SIZES,
    needs: () => [],
    initialize: notAsked,
    finalize: async () => [],
    ...system,
    listen: '127.0.0.1:0',
    coordinator: coordinatorThrough(link),
    replica,
    welcome: () => welcome,
    release,
    status: notAsked,
    repairs: {
      verify: notAsked,
      repair: notAsked,
      checkDisk: notAsked,
      acceptLoss: notAsked,
      local: notAsked,
    },
    limits: DEFAULT_LIMITS,
    log: silentLog,
  });
  return {
    endpoint: server.address,
    async close() {
      await server.close(0);
      await Promise.all([link.close(0), peer.close(0)]);
    },
  };
}

/** Connects a link of today's SDK to the node. */
export function openLink(target: string, clusterIdentity = ''): Promise<[Link, Welcome]> {
  return new Promise((resolve, reject) => {
    const link: Link = createGrpcLinker(system).open(
      target,
      (state) => {
        if (state.kind === 'open') resolve([link, state.welcome]);
        else reject(new Error(state.message));
      },
      () => clusterIdentity,
    );
  });
}

function coordinatorThrough(link: Link): Coordinator {
  return {
    execute(operation) {
      const timeoutMs = operation.deadlineMs - systemClock.monotonicMs();
      link.send(callOf(operation, timeoutMs));
    },
    page: (request, _deadlineMs, signal) => link.fetchPage(request, signal),
    cancel: notAsked,
    explain: notAsked,
    stamp: notAsked,
  };
}

function callOf(operation: Operation, timeoutMs: number): NodeCall {
  const { kind, key, record, options, fresh } = operation;
  return {
    kind,
    key,
    record,
    options,
    fresh,
    timeoutMs,
    onResponse: (answer) => operation.onResponse(answer),
  };
}

function notAsked(): never {
  throw new Error('A relay has nothing of its own to say.');
}
