import { Client, experimental, type ChannelCredentials, type ChannelOptions } from '@grpc/grpc-js';

const SCHEME = 'quorate';
const DIAL_OPTION = 'quorate.dial';

export interface Dial {
  /** Ends the sockets that are still connecting. */
  readonly signal: AbortSignal;
  /** Called when the addresses of the endpoint are known. */
  onLookedUp(): void;
}

/**
 * A gRPC client whose attempts to connect can be ended. grpc-js hands a socket out only once it is
 * connected, so one whose packets are dropped would keep the process alive for minutes. But it passes
 * each address to `net.connect` as it is, and that takes a signal.
 */
export function abortableClient(
  endpoint: string,
  credentials: ChannelCredentials,
  options: ChannelOptions,
  dial: Dial,
): Client {
  experimental.registerResolver(SCHEME, SignalResolver);
  return new Client(`${SCHEME}:${endpoint}`, credentials, { ...options, [DIAL_OPTION]: dial });
}

/** The usual resolver, with the signal added to each address. */
class SignalResolver implements experimental.Resolver {
  readonly #dns: experimental.Resolver;

  constructor(
    { path }: experimental.GrpcUri,
    listener: experimental.ResolverListener,
    options: ChannelOptions,
  ) {
    const dial = options[DIAL_OPTION] as Dial;
    const withSignal: experimental.ResolverListener = (found, ...rest) => {
      if (!found.ok) return listener(found, ...rest);
      dial.onLookedUp();
      const value = found.value.map(({ addresses }) => ({
        addresses: addresses.map((address) => ({ ...address, signal: dial.signal })),
      }));
      return listener({ ok: true, value }, ...rest);
    };
    this.#dns = experimental.createResolver({ scheme: 'dns', path }, withSignal, options);
  }

  static getDefaultAuthority({ path }: experimental.GrpcUri): string {
    return path;
  }

  updateResolution(): void {
    this.#dns.updateResolution();
  }

  destroy(): void {
    this.#dns.destroy();
  }
}
