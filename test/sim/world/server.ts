import type { ByteBudget, ByteLimits } from '../../../src/core/byte-budget.js';
import type { RecordSizes } from '../../../src/core/record-sizes.js';
import type { Log } from '../../../src/io/ports/log.js';
import { RELEASE } from '../../../src/release.js';
import { AccessGuard } from '../../../src/wire/access/access-guard.js';
import { createBudgets } from '../../../src/wire/channel/call-budgets.js';
import type { ChannelHost, ChannelPorts } from '../../../src/wire/channel/channel-host.js';
import { ServerChannel } from '../../../src/wire/channel/channel-server.js';
import { RefusalLog } from '../../../src/wire/channel/refusal-log.js';
import type { ServerStream } from '../../../src/wire/channel/server-stream.js';
import { maxMessageBytes } from '../../../src/wire/connection/grpc-options.js';
import { NO_FAULTS } from '../../../src/wire/links/link-faults.js';
import { KV_SERVICE } from '../../../src/wire/messages/services.js';
import { KvChannelHost, type KvChannelOptions } from '../../../src/wire/server/kv-channel.js';
import { PeerChannelHost, type PeerChannelOptions } from '../../../src/wire/server/peer-channel.js';
import type { Sender } from '../check/delivery-watch.js';
import type { Defect } from '../defects/defect.js';
import { withCallFaults } from './call-faults.js';
import type { Listener, Network } from './network.js';
import type { SimProcess } from './process.js';

export interface SimServerOptions extends Omit<
  KvChannelOptions & PeerChannelOptions,
  'clock' | 'timers' | 'release' | 'faults' | 'guard'
> {
  readonly memory: ByteLimits;
  readonly sizes: RecordSizes;
  readonly log: Log;
  readonly defect?: Defect | undefined;
}

/** Runs the real channels and hosts of a node, as `wire/server/grpc-server.ts` does on a socket. */
export class SimServer implements Listener {
  readonly budgets: Record<'clientBudget' | 'peerBudget', ByteBudget>;
  readonly #kvHost: ChannelHost;
  readonly #peerHost: ChannelHost;
  readonly #ports: Omit<ChannelPorts, 'budget'>;
  readonly #channels = new Map<ServerChannel, ServerStream>();
  isListening = true;
  #onDrained = (): void => {};

  constructor(
    private readonly network: Network,
    readonly process: SimProcess,
    private readonly options: SimServerOptions,
  ) {
    const { clock, timers } = process;
    const { log, sizes, limits, memory } = options;
    const guard = new AccessGuard({ from: '', principal: undefined }, undefined, clock);
    const hostOptions = { ...options, clock, timers, guard, release: RELEASE, faults: NO_FAULTS };
    this.#kvHost = new KvChannelHost(hostOptions);
    this.#peerHost = new PeerChannelHost(hostOptions);
    process.onDeath(() => network.died(process));
    this.budgets = createBudgets(memory);
    const refusals = new RefusalLog(log, timers);
    this.#ports = { clock, timers, log, sizes, refusals, maxMessageBytes: maxMessageBytes(limits) };
  }

  accept(path: string, stream: ServerStream, sender: Sender): void {
    if (!this.isListening) return stream.destroy();
    const { network, process, budgets } = this;
    const { defect } = this.options;
    const [own, budget] =
      path === KV_SERVICE.channel.path
        ? [this.#kvHost, budgets.clientBudget]
        : [this.#peerHost, budgets.peerBudget];
    const host = network.deliveries.watch(sender, withCallFaults(own, network, process));
    const ports = { ...this.#ports, budget };
    this.#channels.set(
      new ServerChannel(defect?.stream?.(stream) ?? stream, host, ports, (ended) => {
        this.#channels.delete(ended);
        if (this.#channels.size === 0) this.#onDrained();
      }),
      stream,
    );
  }

  /**
   * Stops accepting calls, waits up to `graceMs` for those in flight, and breaks all connections.
   */
  async close(graceMs: number): Promise<void> {
    this.isListening = false;
    for (const channel of this.#channels.keys()) channel.drain();
    if (this.#channels.size > 0) {
      await new Promise<void>((resolve) => {
        this.#onDrained = resolve;
        this.process.post(graceMs, resolve);
      });
    }
    for (const stream of this.#channels.values()) stream.destroy();
  }
}
