import { kvctl, KVCTL } from '../../support/kvctl.js';
import { builtUrl } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { TcpProxy } from '../../support/tcp-proxy.js';

interface TunnelOptions {
  readonly targets?: readonly string[];
  readonly instead?: string;
}

const portOf = (endpoint: string) => endpoint.split(':')[1];

/**
 * A tunnel to `targets`, and a kvctl that reaches nothing else. At the members' own addresses it
 * finds what is at `instead`; by default, a closed port.
 */
export async function openTunnel(
  members: readonly string[],
  { targets = members.slice(0, 1), instead = '' }: TunnelOptions = {},
) {
  const proxy = await TcpProxy.start(targets);
  const INSTEAD = portOf(instead) ?? String(await freePorts(1));
  const variables = JSON.stringify({ UNREACHABLE: members.map(portOf).join(), INSTEAD });
  const nodeFlags = [
    `--import=data:text/javascript,Object.assign(process.env,${variables})`,
    `--import=${builtUrl('test/features/observability/outside.js')}`,
  ];
  const endpoints = `--endpoints=${proxy.endpoint}`;
  return Object.assign(proxy, {
    command: [...nodeFlags, KVCTL, endpoints],
    kvctl: (words: string) => kvctl(`${endpoints} ${words}`, { nodeFlags }),
  });
}
