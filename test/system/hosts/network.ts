import { chmodSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { eventually } from '../../support/eventually.js';
import { ROOT } from '../../support/paths.js';
import { removeTempFolder, tempFolder } from '../../support/temp-folder.js';
import { Host } from './host.js';
import type { Program } from './program.js';

const DELAY_SOURCE = join(ROOT, 'test/system/hosts/delay.c');
/** Large packets, because each one that is delayed costs two system calls. */
const MTU = 9_000;
/** The last parts of addresses. Subnet 0 is the router's own. */
const [NAME_SERVER, DEAD_NAME_SERVER, GATEWAY] = [53, 54, 254];

const FAMILIES = {
  4: {
    ip: 'ip -4',
    nft: 'ip',
    bits: 24,
    flags: '',
    at: (subnet: number, last: number) => `10.77.${subnet}.${last}`,
  },
  6: {
    ip: 'ip -6',
    nft: 'ip6',
    bits: 64,
    flags: 'nodad',
    at: (subnet: number, last: number) => `fd77:${subnet + 1}::${last}`,
  },
} as const;

/** Ends a fault. */
export type EndFault = () => Promise<void>;

/**
 * Hosts around a router, which is also their name server and injects all faults. Each host has a
 * subnet, so a fault follows it to a new address. No packet can leave for the machine's own
 * network.
 */
export class Network implements AsyncDisposable {
  /** A folder that all hosts see. It is removed with the network. */
  readonly folder = tempFolder();
  readonly #hosts: Host[] = [];
  readonly #names = new Map<string, readonly Host[]>();
  readonly #rules = new Set<{ readonly text: string }>();
  readonly #delays = new Map<number, Promise<number>>();
  #nameServer: Program | undefined;
  #reloading: Promise<void> = Promise.resolve();
  #loadedNames = '';
  #moves = 0;
  /** The router tags each new connection with this number, so that a rule can match older ones. */
  #generation = 1;

  private constructor(
    readonly router: Host,
    private readonly family: (typeof FAMILIES)[4 | 6],
  ) {}

  /** The hosts get addresses of this one family. */
  static async create(family: 4 | 6 = 4): Promise<Network> {
    const network = new Network(await Host.create('router'), FAMILIES[family]);
    await network.#startRouter();
    return network;
  }

  get nameServer(): string {
    return this.family.at(0, NAME_SERVER);
  }

  /** An address at which nothing ever answers. */
  get deadNameServer(): string {
    return this.family.at(0, DEAD_NAME_SERVER);
  }

  /** The bytes of all IP packets that have been delayed so far, in both directions. */
  get delayedBytes(): number {
    return this.router.bytesReceivedOn('delay');
  }

  /** Makes a host, which others find by its name. */
  async add(name: string): Promise<Host> {
    return this.plug(await Host.create(name));
  }

  async plug(host: Host): Promise<Host> {
    const { ip, at, bits, flags } = this.family;
    const subnet = this.#hosts.push(host);
    await this.router.sh(`
      ip link add host${subnet} mtu ${MTU} up type veth peer name eth0 mtu ${MTU} netns ${host.pid}
      ${ip} address add ${at(subnet, GATEWAY)}/${bits} dev host${subnet} ${flags}`);
    this.setResolver(host, `nameserver ${this.nameServer}`);
    await host.sh(`
      mount --bind ${this.#resolverFile(host)} /etc/resolv.conf
      mount --bind ${this.folder}/hosts /etc/hosts
      echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_dad
      ip link set lo up
      ip link set eth0 up`);
    await this.#setAddress(host, 1);
    await this.name(host.name, [host]);
    return host;
  }

  /**
   * Links two hosts directly, out of reach of all faults. Returns the address of `to` on that link.
   */
  async cable(from: Host, to: Host): Promise<string> {
    const subnet = this.#subnetOf(to);
    await from.sh(`
      ip link add to${subnet} up type veth peer name cable netns ${to.pid}
      ip address add 10.78.${subnet}.1/24 dev to${subnet}`);
    await to.sh(`ip address add 10.78.${subnet}.2/24 dev cable; ip link set cable up`);
    return `10.78.${subnet}.2`;
  }

  /** Replaces the host's /etc/resolv.conf. */
  setResolver(host: Host, ...lines: string[]): void {
    writeFileSync(this.#resolverFile(host), `${lines.join('\n')}\n`);
  }

  /** From now on the name stands for these hosts, wherever they move. */
  async name(name: string, hosts: readonly Host[]): Promise<void> {
    this.#names.set(name, hosts);
    await this.#publishNames();
  }

  /** Gives the host a new address. Packets to the old address are silently dropped. */
  async move(host: Host): Promise<void> {
    await this.#setAddress(host, 2 + (this.#moves++ % (GATEWAY - 2)));
    await this.#publishNames();
  }

  /** Silently drops all packets from others to a host, but not those that it sends. */
  deafen(host: Host, others: readonly Host[]): Promise<EndFault> {
    return this.#addRule(`${this.#match('saddr', others)} ${this.#match('daddr', [host])} drop`);
  }

  /** Silently drops all packets between a host and others. Default: all others. */
  cut(host: Host, others: readonly Host[] = this.#hosts): Promise<EndFault> {
    return this.#addRule(this.#between(host, others, 'drop'));
  }

  /** Drops this share of the packets from and to a host. */
  lose(host: Host, percent: number): Promise<EndFault> {
    const some = `numgen random mod 100 < ${percent} drop`;
    return this.#addRule(this.#between(host, this.#hosts, some));
  }

  /**
   * Imitates a NAT that has lost its table: drops the packets of the host's existing connections.
   */
  forgetConnections(host: Host): Promise<EndFault> {
    const old = `meta l4proto tcp ct mark < ${++this.#generation} drop`;
    return this.#addRule(this.#between(host, this.#hosts, old));
  }

  /** Adds to the round trip between a host and others. Default: all others. */
  async delay(
    host: Host,
    roundTripMs: number,
    others = this.#hosts.filter((other) => other !== host),
  ): Promise<EndFault> {
    const table = await this.#delayTable(roundTripMs / 2);
    const way = (from: Host, to: Host): string =>
      `iif host${this.#subnetOf(from)} to ${this.#prefixOf(to)} lookup ${table}`;
    const rules = others.flatMap((other) => [way(host, other), way(other, host)]);
    const change = async (verb: string): Promise<void> => {
      await this.router.sh(rules.map((rule) => `${this.family.ip} rule ${verb} ${rule}`).join(';'));
    };
    await change('add');
    return () => change('delete');
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([...this.#hosts, this.router].map((host) => host.remove()));
    removeTempFolder(this.folder);
  }

  async #startRouter(): Promise<void> {
    const { folder, family, router } = this;
    // Some programs do not run as root.
    chmodSync(folder, 0o755);
    writeFileSync(join(folder, 'hosts'), '127.0.0.1 localhost\n::1 localhost\n');
    writeFileSync(join(folder, 'names'), '');
    await router.sh(`
      cd /proc/sys/net
      echo 1 | tee ipv4/ip_forward ipv6/conf/all/forwarding
      echo 0 | tee ipv4/conf/all/rp_filter ipv4/conf/default/rp_filter ipv6/conf/default/accept_dad
      ip link set lo up
      ${family.ip} address add ${this.nameServer} dev lo
      ${family.ip} route add blackhole ${this.deadNameServer}`);
    await this.#applyRules();
    const own = ['--conf-file=', '--no-resolv', '--no-hosts', '--local=/#/', '--no-daemon'];
    this.#nameServer = router.start(['dnsmasq', ...own, `--addn-hosts=${folder}/names`]);
    await this.#nameServer.says(`read ${folder}/names`);
  }

  async #setAddress(host: Host, last: number): Promise<void> {
    const { ip, at, bits, flags } = this.family;
    const subnet = this.#subnetOf(host);
    host.address = at(subnet, last);
    // Cubic is the default of Linux. With the machine's own choice, rates would differ by machine.
    await host.sh(`
      ${ip} address flush dev eth0 scope global
      ${ip} address add ${host.address}/${bits} dev eth0 ${flags}
      ${ip} route replace default via ${at(subnet, GATEWAY)} congctl cubic`);
  }

  /** Reloads run one at a time, because each waits for its own line in the server's log. */
  #publishNames(): Promise<void> {
    this.#reloading = this.#reloading.then(() => this.#reloadNames());
    return this.#reloading;
  }

  async #reloadNames(): Promise<void> {
    const server = this.#nameServer as Program;
    const lines = [...this.#names].flatMap(([name, hosts]) =>
      hosts.map(({ address }) => `${address} ${name}\n`),
    );
    if (lines.join('') === this.#loadedNames) return;
    this.#loadedNames = lines.join('');
    writeFileSync(join(this.folder, 'names'), this.#loadedNames);
    server.stderr = '';
    server.signal('SIGHUP');
    await eventually('the names are read', () => server.stderr.includes(`- ${lines.length} `));
  }

  /** The routing table that sends packets through a delay. */
  #delayTable(oneWayMs: number): Promise<number> {
    const start = async (table: number): Promise<number> => {
      const [program, device] = [join(this.folder, `delay${table}`), `delay${table}`];
      await this.router.sh(`cc -O2 -o ${program} ${DELAY_SOURCE}`);
      await this.router.start([program, device, String(oneWayMs)]).says('ready');
      await this.router.sh(`
        ip link set ${device} mtu ${MTU} txqueuelen 10000 up
        ${this.family.ip} route add default dev ${device} table ${table}`);
      return table;
    };
    const table = this.#delays.get(oneWayMs) ?? start(this.#delays.size + 1);
    this.#delays.set(oneWayMs, table);
    return table;
  }

  async #addRule(text: string): Promise<EndFault> {
    const rule = { text };
    this.#rules.add(rule);
    await this.#applyRules();
    return async () => {
      if (this.#rules.delete(rule)) await this.#applyRules();
    };
  }

  async #applyRules(): Promise<void> {
    await this.router.start(['nft', '--file', '-']).result(`
      flush ruleset
      table inet faults {
        chain forward {
          type filter hook forward priority 0
          iifname "delay*" accept
          tcp flags & (syn | ack) == syn ct mark set ${this.#generation}
          ${[...this.#rules].map(({ text }) => text).join('\n')}
        }
        chain output {
          type filter hook output priority 0
          icmp type destination-unreachable drop
          icmpv6 type destination-unreachable drop
        }
      }\n`);
  }

  #between(host: Host, others: readonly Host[], action: string): string {
    return `${this.#match('saddr', [host])} ${this.#match('daddr', others)} ${action}
      ${this.#match('saddr', others)} ${this.#match('daddr', [host])} ${action}`;
  }

  #match(field: 'saddr' | 'daddr', hosts: readonly Host[]): string {
    return `${this.family.nft} ${field} { ${hosts.map((host) => this.#prefixOf(host)).join(', ')} }`;
  }

  #prefixOf(host: Host): string {
    return `${this.family.at(this.#subnetOf(host), 0)}/${this.family.bits}`;
  }

  #subnetOf(host: Host): number {
    return this.#hosts.indexOf(host) + 1;
  }

  #resolverFile(host: Host): string {
    return join(this.folder, `${host.name}.resolv.conf`);
  }
}
