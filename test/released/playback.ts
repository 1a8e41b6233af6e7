import {
  Client,
  credentials,
  Server,
  ServerCredentials,
  type ServerDuplexStream,
} from '@grpc/grpc-js';
import { passThrough, KV_SERVICE, PEER_SERVICE } from '../../src/wire/messages/services.js';
import { answersIn, callsIn, type Exchange, type Message } from './exchanges.js';
import type { Form, ReleasedWire } from './wire-form.js';

const METHODS = { Kv: KV_SERVICE.channel, Peer: PEER_SERVICE.channel };

/** Stands in for a node of a release: it answers each call from the recording. */
export class PlayedNode {
  readonly #server = new Server();
  /** The messages of the current exchange that have arrived. */
  arrived: Message[] = [];
  readonly hellos = new Map<Exchange['service'], Form>();
  #answers: readonly Message[] = [];

  constructor(
    private readonly wire: ReleasedWire,
    /** How it greets, on either channel. */
    private readonly greeting: Exchange,
  ) {
    for (const service of ['Kv', 'Peer'] as const) {
      const channel = (stream: ServerDuplexStream<Buffer, Buffer>): void => {
        stream.on('error', () => {});
        stream.on('data', (bytes: Buffer) => this.#take(stream, bytes, service));
      };
      this.#server.addService({ channel: METHODS[service] }, { channel });
    }
  }

  /** Resolves with where it listens. */
  listen(): Promise<string> {
    return new Promise((resolve, reject) => {
      this.#server.bindAsync('127.0.0.1:0', ServerCredentials.createInsecure(), (error, port) => {
        if (error === null) resolve(`127.0.0.1:${port}`);
        else reject(error);
      });
    });
  }

  play(exchange: Exchange): void {
    this.arrived = [];
    this.#answers = answersIn(this.wire, exchange.answered);
  }

  close(): void {
    this.#server.forceShutdown();
  }

  #take(
    stream: ServerDuplexStream<Buffer, Buffer>,
    bytes: Buffer,
    service: Exchange['service'],
  ): void {
    const { hello } = this.wire.decode('CallFrame', bytes);
    if (hello !== undefined) {
      this.hellos.set(service, hello as Form);
      stream.write(this.greeting.answered);
    }
    const calls = callsIn(this.wire, bytes);
    if (calls.length === 0) return;
    const answers = calls.map(({ id = 0 }, i) => ({
      ...this.#answers[this.arrived.length + i],
      id,
    }));
    this.arrived.push(...calls);
    stream.write(this.wire.encode('AnswerFrame', { answers }));
  }
}

/** Stands in for an SDK or a node of a release: it sends recorded calls. */
export class PlayedClient {
  readonly #client: Client;
  readonly #stream;
  readonly #frames: Buffer[] = [];
  #wake = (): void => {};

  constructor(
    private readonly wire: ReleasedWire,
    service: Exchange['service'],
    endpoint: string,
  ) {
    this.#client = new Client(endpoint, credentials.createInsecure());
    this.#stream = this.#client.makeBidiStreamRequest<Buffer, Buffer>(
      METHODS[service].path,
      passThrough,
      passThrough,
    );
    this.#stream.on('data', (bytes: Buffer) => {
      this.#frames.push(bytes);
      this.#wake();
    });
    this.#stream.on('error', () => this.#wake());
  }

  async greet({ sent }: Exchange): Promise<Form> {
    this.#stream.write(sent);
    return this.wire.decode('AnswerFrame', await this.#frame());
  }

  /** Sends the calls of the exchange, and resolves with their answers in the order of the calls. */
  async call({ sent }: Exchange): Promise<Message[]> {
    const ids = callsIn(this.wire, sent).map(({ id }) => id);
    this.#stream.write(sent);
    const answers = new Map<number | undefined, Message>();
    while (answers.size < ids.length) {
      for (const answer of answersIn(this.wire, await this.#frame()))
        answers.set(answer.id, answer);
    }
    return ids.map((id) => answers.get(id) ?? {});
  }

  close(): void {
    this.#stream.cancel();
    this.#client.close();
  }

  async #frame(): Promise<Buffer> {
    while (this.#frames.length === 0) {
      if (this.#stream.destroyed) throw new Error('The channel was refused.');
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
    return this.#frames.shift() as Buffer;
  }
}
