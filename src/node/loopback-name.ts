// Debian and Ubuntu map a machine's own name to 127.0.1.1 in /etc/hosts. A node that listens on that
// name is then out of reach for other machines. This file detects that, and changes nothing.

import { lookup } from 'node:dns/promises';
import { networkInterfaces } from 'node:os';
import { isMachineName, parseHostPort, type HostPort } from '../core/cluster/host-port.js';
import type { Member } from '../core/cluster/placement.js';
import { NO_ADDRESS } from '../core/members/addresses.js';
import type { Log } from '../io/ports/log.js';
import { LOOPBACK } from '../wire/server/listen.js';

export class LoopbackNameCheck {
  /** The loopback `HOST:PORT` that the node listens on, if that shuts out a member. Otherwise empty. */
  address = '';
  readonly #loopback: Promise<string | undefined>;
  #updates = 0;

  constructor(
    private readonly listen: HostPort,
    private readonly log: Log,
    private readonly resolve: (host: string) => Promise<string[]> = resolveHost,
  ) {
    // An IP address or `localhost` is the operator's choice, for example behind a proxy.
    const resolving = isMachineName(listen.host) ? resolve(listen.host) : Promise.resolve([]);
    this.#loopback = resolving.then((ips) =>
      ips.every((ip) => LOOPBACK.test(ip)) ? ips[0] : undefined,
    );
  }

  /** Call this with each new member list. It warns when the problem begins, and never rejects. */
  async update(members: readonly Pick<Member, 'address'>[]): Promise<void> {
    const update = ++this.#updates;
    const ip = await this.#loopback;
    if (ip === undefined) return;
    const isProblem = await this.#hasRemoteMember(members);
    if (update !== this.#updates || isProblem === (this.address !== '')) return;
    const { host, port } = this.listen;
    this.address = isProblem ? `${ip.includes(':') ? `[${ip}]` : ip}:${port}` : '';
    if (!isProblem) return;
    this.log.warn(
      { event: 'node.loopback-only', address: this.address },
      `members on other machines cannot connect: the node listens only on ${this.address}, because ${host} resolves to that loopback address here. Restart it with --listen IP:${port}, where IP is this machine's network address, or correct ${host} in /etc/hosts first`,
    );
  }

  /** A name that does not resolve yet is not one of this machine's. */
  async #hasRemoteMember(members: readonly Pick<Member, 'address'>[]): Promise<boolean> {
    const ownIps = listOwnIps();
    for (const { address } of members) {
      if (address === NO_ADDRESS) continue;
      const ips = await this.resolve(parseHostPort(address)?.host ?? address);
      if (!ips.some((ip) => LOOPBACK.test(ip) || ownIps.includes(ip))) return true;
    }
    return false;
  }
}

/** Returns the IP addresses of a host, which may be in brackets, or none if it is unknown. */
export async function resolveHost(host: string): Promise<string[]> {
  const found = await lookup(host.replace(/^\[|\]$/g, ''), { all: true }).catch(() => []);
  return found.map(({ address }) => address);
}

function listOwnIps(): string[] {
  try {
    const interfaces = Object.values(networkInterfaces()).flatMap((each) => each ?? []);
    return interfaces.filter(({ internal }) => !internal).map(({ address }) => address);
  } catch {
    // A sandbox may forbid the call.
    return [];
  }
}
