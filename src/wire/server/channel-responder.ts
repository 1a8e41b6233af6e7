import type { NodeFailure } from '../../io/messages/link.js';
import type { Timers } from '../../io/ports/timers.js';
import type { CallSource } from '../channel/channel-host.js';
import type { OutgoingResponse } from '../messages/frame-writer.js';
import type { LinkFaults } from '../links/link-faults.js';
import type { v1 } from '../messages/messages.js';
import { codeToWire, outcomeToWire, toKvError } from '../messages/status.js';

/**
 * The base class of the hosts that execute calls from SDKs and peers. It sends their responses on
 * the channel, unless an injected network fault drops or delays them.
 */
export class ChannelResponder {
  constructor(private readonly ports: { readonly faults: LinkFaults; readonly timers: Timers }) {}

  respond(channel: CallSource, response: OutgoingResponse): void {
    const { faults, timers } = this.ports;
    if (faults.dropsTo(channel.peerNodeId)) channel.simulateLoss(response.id ?? 0);
    else if (faults.delayMs === 0) channel.respond(response);
    else timers.after(faults.delayMs, () => channel.respond(response));
  }

  /** Responds to a call that succeeded without any data. */
  respondSuccess(channel: CallSource, id: number): void {
    const { faults } = this.ports;
    if (faults.delayMs > 0 || faults.dropsTo(channel.peerNodeId)) this.respond(channel, { id });
    else channel.respondSuccess(id);
  }

  protected refuse(channel: CallSource, { id }: v1.Call, thrown: unknown): void {
    this.respond(channel, buildErrorResponse(id, toKvError(thrown)));
  }

  /**
   * Rejects a kind of call that this release does not know, or that this channel does not accept.
   */
  protected refuseKind(channel: CallSource, { id, kind }: v1.Call): void {
    const message = `kind: ${kind} is not a call that this channel accepts`;
    this.respond(channel, { id, code: codeToWire('NOT_SUPPORTED'), message });
  }

  protected respondAsync(
    channel: CallSource,
    call: v1.Call,
    response: Promise<OutgoingResponse>,
  ): void {
    response
      .catch((error: unknown) => buildErrorResponse(call.id, toKvError(error)))
      .then((resolved) => this.respond(channel, resolved))
      // This is never reached, but every promise must have a rejection handler.
      .catch(() => {});
  }
}

export function buildErrorResponse(
  id: number,
  { code, outcome, message }: Pick<NodeFailure, 'code' | 'outcome' | 'message'>,
): OutgoingResponse {
  return { id, code: codeToWire(code), outcome: outcomeToWire(outcome), message };
}
