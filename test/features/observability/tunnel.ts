import { execFile } from 'node:child_process';
import { builtUrl } from '../../support/paths.js';
import { freePorts, KVCTL } from '../../support/processes.js';
import { startProxy } from './tcp-proxy.js';

const portOf = (endpoint: string) => endpoint.split(':')[1];

/**
 * A tunnel to `targets`, and a kvctl that reaches nothing else. At the members' own addresses it
 * finds what is at `instead`; by default, a closed port.
 */
export async function openTunnel(
  members: readonly string[],
  { targets = members.slice(0, 1), instead = '' } = {},
) {
  const proxy = await startProxy(targets);
  const INSTEAD = portOf(instead) ?? String(await freePorts(1));
  const variables = JSON.stringify({ UNREACHABLE: members.map(portOf).join(), INSTEAD });
  const command = [
    `--import=data:text/javascript,Object.assign(process.env,${variables})`,
    `--import=${builtUrl('test/features/observability/outside.js')}`,
    KVCTL,
    `--endpoints=${proxy.endpoint}`,
  ];
  const kvctl = (words: string) =>
    new Promise<{ code: unknown; stdout: string; stderr: string }>((resolve) => {
      execFile(process.execPath, [...command, ...words.split(' ')], (error, stdout, stderr) =>
        resolve({ code: error?.code ?? 0, stdout, stderr }),
      );
    });
  return Object.assign(proxy, { command, kvctl });
}
