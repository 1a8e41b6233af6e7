import type { Linker, NodeCall, NodeResponse } from '../../../src/io/messages/link.js';
import { createGrpcLinker } from '../../../src/wire/links/node-link.js';
import type { Defect } from '../defects/defect.js';
import { createDialer } from './connection.js';
import type { Network } from './network.js';
import type { SimProcess } from './process.js';

/** Sees every call of one client to a node, and every answer, as they pass. */
export interface LinkWitness {
  sent(call: NodeCall, nodeHost: number): void;
  answered(call: NodeCall, answer: NodeResponse): void;
}

interface Surroundings {
  readonly network: Network;
  readonly defect: Defect | undefined;
  hostOf(endpoint: string): number | undefined;
}

/** The real links of an SDK, on the simulated network. */
export function createSimLinker(
  world: Surroundings,
  process: SimProcess,
  witness?: LinkWitness,
): Linker {
  const { clock, timers, random } = process;
  const sound = createDialer(world.network, process, (endpoint) => world.hostOf(endpoint));
  const dialer = world.defect?.dialer?.(sound) ?? sound;
  const { maxBackoffMs } = world.network;
  const linker = createGrpcLinker({ clock, timers, random, dialer, maxBackoffMs });
  return {
    open(endpoint, ...rest) {
      const link = linker.open(endpoint, ...rest);
      const [send, cancel] = [link.send.bind(link), link.cancel.bind(link)];
      const host = world.hostOf(endpoint) as number;
      const inFlight = new Map<NodeCall, NodeCall>();
      link.send = (call) => {
        const watched = new WatchedCall(call, (response) => {
          if (inFlight.get(call) === watched) inFlight.delete(call);
          witness?.answered(call, response);
          call.onResponse(response);
        });
        inFlight.set(call, watched);
        witness?.sent(call, host);
        world.network.deliveries.onSent({ process, endpoint }, call.record);
        send(watched);
      };
      link.cancel = (call) => cancel(inFlight.get(call) ?? call);
      return link;
    },
  };
}

/** A link reads a call only when it writes the frame. A copy would hide changes until then. */
class WatchedCall implements NodeCall {
  constructor(
    private readonly call: NodeCall,
    readonly onResponse: (response: NodeResponse) => void,
  ) {}

  get kind() {
    return this.call.kind;
  }
  get key() {
    return this.call.key;
  }
  get record() {
    return this.call.record;
  }
  get options() {
    return this.call.options;
  }
  get fresh() {
    return this.call.fresh;
  }
  get timeoutMs() {
    return this.call.timeoutMs;
  }
}
