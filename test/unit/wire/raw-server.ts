import { Server, ServerCredentials, type ServerDuplexStream } from '@grpc/grpc-js';
import { FrameWriter } from '../../../src/wire/messages/frame-writer.js';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';
import { PROTOCOL_VERSION, v1 } from '../../../src/wire/messages/messages.js';
import { KV_SERVICE, PEER_SERVICE } from '../../../src/wire/messages/services.js';

export type RawStream = ServerDuplexStream<Buffer, Buffer>;

const unused = (): void => {};

/** A server that sends only the frames that the test gives it. */
export interface RawServer {
  readonly endpoint: string;
  /** All received frames, of all channels. */
  readonly frames: v1.CallFrame[];
  readonly streams: RawStream[];
  calls(): v1.Call[];
  /** Sends one frame of answers on the newest channel. */
  answer(...answers: v1.Answer.$Properties[]): void;
  close(): void;
}

export interface RawServerOptions {
  readonly protocol?: number;
  /** Whether to answer every call at once with success. */
  readonly echo?: boolean;
  /** Whether to hang: it neither greets nor reads. */
  readonly silent?: boolean;
  readonly listen?: string;
}

export async function startRawServer(options: RawServerOptions = {}): Promise<RawServer> {
  const frames: v1.CallFrame[] = [];
  const streams: RawStream[] = [];
  const server = new Server();
  const channel = (stream: RawStream): void => {
    streams.push(stream);
    stream.on('error', () => {});
    stream.on('end', () => stream.end());
    if (options.silent === true) return;
    stream.on('data', (bytes: Buffer) => {
      const frame = v1.CallFrame.decode(bytes);
      frames.push(frame);
      const answer = new FrameWriter();
      if (frame.hello) {
        answer.welcome({
          protocol: options.protocol ?? PROTOCOL_VERSION,
          nodeId: 'n1',
          knows: [...KNOWN_FEATURES],
        });
      }
      if (options.echo === true)
        for (const call of frame.calls) answer.addResponse({ id: call.id ?? 0 });
      if (!answer.empty) stream.write(answer.finish());
    });
  };
  const { get, put, delete: remove, batch, scan } = KV_SERVICE;
  server.addService(
    { get, put, delete: remove, batch, scan, channel: KV_SERVICE.channel },
    { get: unused, put: unused, delete: unused, batch: unused, scan: unused, channel },
  );
  server.addService(PEER_SERVICE, { channel });
  const port = await new Promise<number>((resolve, reject) => {
    const credentials = ServerCredentials.createInsecure();
    server.bindAsync(options.listen ?? '127.0.0.1:0', credentials, (error, bound) => {
      if (error === null) resolve(bound);
      else reject(error);
    });
  });
  return {
    endpoint: `127.0.0.1:${port}`,
    frames,
    streams,
    calls: () => frames.flatMap((frame) => frame.calls as v1.Call[]),
    answer(...answers) {
      const frame = new FrameWriter();
      for (const answer of answers) frame.addResponse(answer);
      streams.at(-1)?.write(frame.finish());
    },
    close: () => server.forceShutdown(),
  };
}
