import type { NodeFailure } from '../../io/messages/link.js';
import type { Timers } from '../../io/ports/timers.js';
import type { ServerChannel } from '../channel/channel-server.js';
import type { OutgoingAnswer } from '../channel/frame-writer.js';
import type { LinkFaults } from '../links/link-faults.js';
import type { v1 } from '../messages/messages.js';
import { codeToWire, outcomeToWire, toKvError } from '../messages/status.js';

/**
 * The base class of the hosts that execute calls from SDKs and peers. It sends their responses on
 * the channel (the gRPC stream that carried the call), unless an injected network fault drops or
 * delays them.
 */
export class Replier {
  constructor(private readonly ports: { readonly faults: LinkFaults; readonly timers: Timers }) {}

  reply(channel: ServerChannel, answer: OutgoingAnswer): void {
    const { faults, timers } = this.ports;
    if (faults.dropsTo(channel.peerNodeId)) channel.swallow(answer.id ?? 0);
    else if (faults.delayMs === 0) channel.answer(answer);
    else timers.after(faults.delayMs, () => channel.answer(answer));
  }

  /** Responds to a call that succeeded without any data. */
  succeeded(channel: ServerChannel, id: number): void {
    const { faults } = this.ports;
    if (faults.delayMs > 0 || faults.dropsTo(channel.peerNodeId)) this.reply(channel, { id });
    else channel.succeeded(id);
  }

  protected refuse(channel: ServerChannel, { id }: v1.Call, thrown: unknown): void {
    this.reply(channel, failedAnswer(id, toKvError(thrown)));
  }

  /**
   * Rejects a kind of call that this release does not know, or that this channel does not accept.
   */
  protected refuseKind(channel: ServerChannel, { id, kind }: v1.Call): void {
    const message = `kind: ${kind} is not a call that this channel takes`;
    this.reply(channel, { id, code: codeToWire('NOT_SUPPORTED'), message });
  }

  protected replyLater(
    channel: ServerChannel,
    call: v1.Call,
    answer: Promise<OutgoingAnswer>,
  ): void {
    answer
      .catch((error: unknown) => failedAnswer(call.id, toKvError(error)))
      .then((given) => this.reply(channel, given))
      // This is never reached, but every promise must have a rejection handler.
      .catch(() => {});
  }
}

export function failedAnswer(
  id: number,
  { code, outcome, message }: Pick<NodeFailure, 'code' | 'outcome' | 'message'>,
): OutgoingAnswer {
  return { id, code: codeToWire(code), outcome: outcomeToWire(outcome), message };
}
