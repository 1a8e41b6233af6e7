// A byte stream loses and reorders nothing. But the ports promise less: a call can wait for memory
// or miss its deadline while later ones pass. These faults make that common.

import { HEADER_BYTES, versionOf } from '../../../src/core/records/record.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type {
  CallSource,
  CancellableCall,
  ChannelHost,
  SenderState,
} from '../../../src/wire/channel/channel-host.js';
import type { OutgoingResponse } from '../../../src/wire/messages/frame-writer.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { codeFromWire, outcomeFromWire } from '../../../src/wire/messages/status.js';
import type { Network } from './network.js';
import type { SimProcess } from './process.js';

/** Wraps the host of one channel. It loses and delays single calls and responses. */
export function withCallFaults(
  host: ChannelHost,
  network: Network,
  process: SimProcess,
): ChannelHost {
  let source: LossySource | undefined;
  return {
    nodeId: host.nodeId,
    ...(host.sender && { sender: host.sender }),
    greet: (hello, channel) => host.greet(hello, channel),
    start(call, channel) {
      if (network.drops()) {
        channel.simulateLoss(call.id);
        return undefined;
      }
      const lossy = (source ??= new LossySource(channel, host.sender, network, process));
      const isTraced = process.kernel.trace.textual && call.key.length > 0;
      lossy.unanswered.set(call.id, isTraced ? copyOf(call) : undefined);
      const delayMs = network.reorderMs();
      if (delayMs === 0) return host.start(call, lossy);
      const copy = copyOf(call);
      return startLater(process, delayMs, () => host.start(copy, lossy));
    },
  };
}

/** A cancellation cannot overtake its call. */
function startLater(
  process: SimProcess,
  delayMs: number,
  start: () => CancellableCall | undefined,
): CancellableCall {
  let handle: CancellableCall | undefined;
  let isCancelled = false;
  process.post(delayMs, () => {
    handle = start();
    if (isCancelled) handle?.cancel();
  });
  return {
    cancel() {
      isCancelled = true;
      handle?.cancel();
    },
  };
}

function copyOf(call: v1.Call): v1.Call {
  return Object.assign(new v1.Call(), call);
}

class LossySource implements CallSource {
  readonly peerNodeId: string;
  readonly olderPeerFeatures: CallSource['olderPeerFeatures'];
  readonly simulateLoss: CallSource['simulateLoss'];
  readonly logRefusal: CallSource['logRefusal'];
  /** By id. A call is kept only if its response will appear in the readable trace. */
  readonly unanswered = new Map<number, v1.Call | undefined>();

  constructor(
    private readonly channel: CallSource,
    private readonly sender: SenderState | undefined,
    private readonly network: Network,
    private readonly process: SimProcess,
  ) {
    this.peerNodeId = channel.peerNodeId;
    this.olderPeerFeatures = channel.olderPeerFeatures;
    this.simulateLoss = channel.simulateLoss.bind(channel);
    this.logRefusal = channel.logRefusal.bind(channel);
  }

  respond(response: OutgoingResponse): void {
    if (this.#passes(response)) this.channel.respond(response);
  }

  respondSuccess(id: number): void {
    if (this.#passes({ id })) this.channel.respondSuccess(id);
  }

  /** Returns false if the response is lost, or is sent later. */
  #passes(response: OutgoingResponse): boolean {
    const { channel, sender, network, process } = this;
    const id = response.id ?? 0;
    const call = this.unanswered.get(id);
    // The channel would ignore a second response.
    if (!this.unanswered.delete(id))
      network.deliveries.report('', `${process.name} answered call ${id} twice`);
    const isLost = network.drops();
    if (call)
      process.say(`${describe(call, response)}${isLost ? ', but the response is lost' : ''}`);
    const delayMs = network.reorderMs();
    if (!isLost && delayMs === 0) return true;
    const incarnations = sender?.incarnations;
    process.post(delayMs, () => {
      // A frame must name the incarnations under which its responses were produced.
      if (isLost || sender?.incarnations !== incarnations) channel.simulateLoss(id);
      else channel.respond(response);
    });
    return false;
  }
}

function describe(call: v1.Call, { code, outcome, record, header }: OutgoingResponse): string {
  const kind = v1.CallKind[call.kind].slice('CALL_'.length).toLowerCase();
  const level = call.consistency ? v1.Consistency[call.consistency] : '';
  const sent = call.kind === v1.CallKind.CALL_COMMIT ? '' : versionIn(call.record);
  const result = code
    ? `${codeFromWire(code)} ${outcomeFromWire(outcome ?? 0)}`
    : `ok ${versionIn(record ?? header)}`;
  return `${kind} ${Buffer.from(call.key).toString()} ${level} ${sent}: ${result}`;
}

function versionIn(record: Uint8Array | null | undefined): string {
  return record && record.length >= HEADER_BYTES ? formatVersion(versionOf(record)) : '';
}
