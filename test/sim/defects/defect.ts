import type { Coordinator } from '../../../src/coordinator/request.js';
import type { Node } from '../../../src/node/create-node.js';
import type { Linker } from '../../../src/io/messages/link.js';
import type { Peer } from '../../../src/io/messages/peer.js';
import type { StoreOpener } from '../../../src/io/ports/store.js';
import type { TraceApi } from '../../../src/client/api/types/options.js';
import type { Observer } from '../../../src/observe/observer.js';
import type { ServerStream } from '../../../src/wire/channel/server-stream.js';
import type { TransportDialer } from '../../../src/wire/connection/transport.js';
import type { SimProcess } from '../world/process.js';

/**
 * A planted bug, to prove that the checker finds it. Each optional method wraps a port or a
 * component from outside, so the code under test is unchanged.
 */
export interface Defect {
  readonly name: string;
  /** The disk of `process`, as the node sees it. */
  store?(opener: StoreOpener, process: SimProcess): StoreOpener;
  /** Another node's replica, as a coordinator on `process` sees it. */
  peer?(peer: Peer, process: SimProcess): Peer;
  /** A node's replica, as it serves others. */
  replica?(replica: Peer, process: SimProcess): Peer;
  /** Called with each new node. It may change any part that it can reach. */
  node?(node: Node, process: SimProcess): void;
  /** A node's coordinator, as it serves clients. */
  coordinator?(coordinator: Coordinator, process: SimProcess): Coordinator;
  /** The network, as an SDK sees it. */
  linker?(linker: Linker, process: SimProcess): Linker;
  /** The connections below the channels of an SDK. */
  dialer?(dialer: TransportDialer): TransportDialer;
  /** The stream below a channel of a node. */
  stream?(stream: ServerStream): ServerStream;
  /** Tracing for a node and for the SDKs. These are not bugs: they must leave a run unchanged. */
  observer?(process: SimProcess): Observer;
  readonly trace?: TraceApi;
}
