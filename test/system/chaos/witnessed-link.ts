import type {
  Link,
  Linker,
  NodeResponse,
  NodeCall,
  Welcome,
} from '../../../src/io/messages/link.js';
import type { ClientWitness } from '../../sim/clients/recorder.js';

/** Wraps a linker, so that `witness` sees every call and every answer. */
export function witnessed(linker: Linker, witness: ClientWitness): Linker {
  return {
    open: (endpoint, onState) => new WitnessedLink(linker.open(endpoint, onState), witness),
  };
}

class WitnessedLink implements Link {
  readonly #link: Link;
  readonly #witness: ClientWitness;
  /** The wrapper that was sent for each call. Cancelling needs it. */
  readonly #sent = new WeakMap<NodeCall, NodeCall>();

  constructor(link: Link, witness: ClientWitness) {
    this.#link = link;
    this.#witness = witness;
  }

  get endpoint(): string {
    return this.#link.endpoint;
  }

  get welcome(): Welcome | undefined {
    return this.#link.welcome;
  }

  send(call: NodeCall): void {
    this.#witness.sent(call);
    const { kind, key, record, options, fresh, timeoutMs } = call;
    const onResponse = (answer: NodeResponse): void => {
      this.#witness.answered(call, answer);
      call.onResponse(answer);
    };
    const sent: NodeCall = { kind, key, record, options, fresh, timeoutMs, onResponse };
    this.#sent.set(call, sent);
    this.#link.send(sent);
  }

  cancel(call: NodeCall): void {
    const sent = this.#sent.get(call);
    if (sent !== undefined) this.#link.cancel(sent);
  }

  fetchPage(...[request, signal]: Parameters<Link['fetchPage']>): ReturnType<Link['fetchPage']> {
    return this.#link.fetchPage(request, signal);
  }

  ping(timeoutMs: number): ReturnType<Link['ping']> {
    return this.#link.ping(timeoutMs);
  }

  close(graceMs: number): Promise<void> {
    return this.#link.close(graceMs);
  }
}
