// The syntax of a node's address, shared by the SDK, kvctl and a node's settings.

export interface HostPort {
  /** A name, an IPv4 address, or an IPv6 address with its brackets. */
  readonly host: string;
  readonly port: number;
}

/** An IPv6 address stands in brackets, and may name a network interface: `[fe80::1%eth0]:7101`. */
const HOST_PORT = /^(\[[0-9a-fA-F:.]+(?:%[\w.-]+)?\]|[^:[\]/\s]+):(\d{1,5})$/;

/** Parses `HOST:PORT`. Returns undefined for any other text, or for a port outside 1 to 65535. */
export function parseHostPort(text: string): HostPort | undefined {
  const match = HOST_PORT.exec(text);
  if (match === null) return undefined;
  const port = Number(match[2]);
  return port >= 1 && port <= 65_535 ? { host: match[1] as string, port } : undefined;
}

/** Whether the host is a name, as opposed to an IP address or `localhost`. */
export function isMachineName(host: string): boolean {
  return !/^(?:\[.*\]|[\d.]+|localhost)$/i.test(host);
}

/**
 * Whether `HOST:PORT` is a loopback address as written. Other names do not count, whatever they
 * resolve to, because Debian maps a machine's own name to 127.0.1.1.
 */
export function isLoopbackAddress(address: string): boolean {
  return /^(?:127(?:\.\d+){3}|\[::1\]|localhost):\d+$/i.test(address);
}
