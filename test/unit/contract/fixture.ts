// What the contract suites of the link and peer ports need from an implementation. grpc-fixture.ts
// provides it with real gRPC, and sim-fixture.ts with the simulated network.

import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import type { Clock } from '../../../src/io/ports/clock.js';
import type { Link, LinkState, Welcome } from '../../../src/io/messages/link.js';
import type { Peer, PeerEvents } from '../../../src/io/messages/peer.js';
import type { ChannelBounds } from '../../../src/wire/channel/call-table.js';
import { createGrpcLinker } from '../../../src/wire/links/node-link.js';
import { PeerLink } from '../../../src/wire/links/peer-link.js';
import { welcomeOf, type FakeCoordinator, type FakeReplica } from '../../support/fake-node.js';
import { NO_FAULTS } from '../../../src/wire/links/link-faults.js';

/** The cluster identity of the fake node. */
export const CLUSTER_IDENTITY = '00112233445566778899aabbccddeeff';
/** The welcome that the fake node sends. */
export const WELCOME: Welcome = { ...welcomeOf(), clusterIdentity: CLUSTER_IDENTITY };

/** A fake node, its caller, and a network between them that the test can break. */
export interface ContractFixture {
  /** Receives the calls that are sent through a link. */
  readonly coordinator: FakeCoordinator;
  /** Receives the calls that are sent through a peer. */
  readonly replica: FakeReplica;
  readonly callerClock: Clock;
  /** The node's monotonic time need not be comparable with the caller's. */
  readonly nodeClock: Clock;
  /** The number of connections so far, including refused ones. */
  readonly connections: number;
  openPeer(events: PeerEvents, bounds?: ChannelBounds): Peer;
  openLink(
    onState: (state: LinkState) => void,
    clusterIdentity?: () => string,
    bounds?: ChannelBounds,
  ): Link;
  /** Lets time pass until the condition is true. */
  until(condition: () => boolean): Promise<void>;
  /** Breaks all connections. The node keeps running, and can be reached again. */
  cut(): void;
  /** Fires the timers that are several seconds away, without waiting for them in real time. */
  skipAhead(): Promise<void>;
}

/** Opens the real links, over the network that `ports` gives them. */
export function createOpeners(ports: Parameters<typeof createGrpcLinker>[0], address: string) {
  return {
    openPeer: (events, bounds) =>
      new PeerLink({
        clusterIdentity: () => '',
        faults: NO_FAULTS,
        ...ports,
        ...(bounds && { bounds }),
        limits: DEFAULT_LIMITS,
        nodeId: 'n1',
        selfId: 'n2',
        address,
        facts: welcomeOf(),
        onState: ({ kind }) => {
          if (kind === 'connected') events.onConnected();
        },
        onGreeted: (identity) => events.onGreeted(identity),
        onIncarnations: (incarnations) => events.onIncarnations(incarnations),
        onCommitCounter: (commitCounter) => events.onCommitCounter(commitCounter),
      }),
    openLink: (onState, clusterIdentity, bounds) =>
      createGrpcLinker({ ...ports, ...(bounds && { bounds }) }).open(
        address,
        onState,
        clusterIdentity,
      ),
  } satisfies Partial<ContractFixture>;
}

/** Runs a test with a new fixture. It may repeat the test with further fixtures. */
export type WithContractFixture = (
  act: (fixture: ContractFixture) => Promise<void>,
) => Promise<void>;
