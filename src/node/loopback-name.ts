// Debian and Ubuntu map a machine's own name to 127.0.1.1 in /etc/hosts. Other machines then cannot
// reach a node that listens on that name. This file detects the problem, and only warns about it.

import { lookup } from 'node:dns/promises';
import { networkInterfaces } from 'node:os';
import { isMachineName, parseHostPort, type HostPort } from '../core/cluster/host-port.js';
import type { Member } from '../core/cluster/placement.js';
import { NO_ADDRESS } from '../core/members/addresses.js';
import type { Log } from '../io/ports/log.js';
import { LOOPBACK } from '../wire/server/listen.js';

export class LoopbackNameCheck {
  /**
   * The node's `IP:PORT` if it listens only on loopback although a member is on another machine.
   * Otherwise empty.
   */
  address = '';
  /** The first IP of the node's host name if all its IPs are loopback, otherwise undefined. */
  readonly #loopbackIp: Promise<string | undefined>;
  /** Numbers the calls of `update`, so that a slow lookup cannot overwrite a newer result. */
  #updates = 0;

  constructor(
    private readonly listen: HostPort,
    private readonly log: Log,
    private readonly resolve: (host: string) => Promise<string[]> = resolveHost,
  ) {
    // An IP address or `localhost` is the operator's choice, for example behind a proxy.
    const resolving = isMachineName(listen.host) ? resolve(listen.host) : Promise.resolve([]);
    this.#loopbackIp = resolving.then((ips) =>
      ips.every((ip) => LOOPBACK.test(ip)) ? ips[0] : undefined,
    );
  }

  /** Call this with each new member list. It warns when the problem begins, and never rejects. */
  async update(members: readonly Pick<Member, 'address'>[]): Promise<void> {
    const update = ++this.#updates;
    const ip = await this.#loopbackIp;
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

  /** A member whose name does not resolve yet counts as remote. */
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
async function resolveHost(host: string): Promise<string[]> {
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
