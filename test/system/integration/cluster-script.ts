import { execFile } from 'node:child_process';
import { listNodeSpecs, type LocalLayout } from '../../../cluster/state/layout.js';
import { findTakenPort } from '../../../cluster/node-process.js';
import { readState } from '../../../cluster/state/state.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { tempFolder } from '../../support/temp-folder.js';

// Runs the cluster script as people do, but on other ports and in another folder. Each test file
// that imports this has a cluster of its own.

export const folder = tempFolder();
export const layout: LocalLayout = { nodeCount: 3, basePort: await freeBasePort(3) };

export async function cleanUp(): Promise<void> {
  await script('wipe', '--yes');
}

interface Run {
  readonly code: number | null;
  readonly stdout: string;
  readonly stderr: string;
}

/** Runs the script, and returns its stdout. Throws with all its output unless it exits with 0. */
export async function succeed(...args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await script(...args);
  if (code !== 0) throw new Error(`${args.join(' ')} ended with ${code}:\n${stderr}${stdout}`);
  return stdout;
}

export function script(...args: readonly string[]): Promise<Run> {
  const command = ['dist/cluster/main.js', ...args, '--state-dir', folder];
  return new Promise((resolve) => {
    const child = execFile(process.execPath, command, (_, stdout, stderr) => {
      resolve({ code: child.exitCode, stdout, stderr });
    });
  });
}

export async function statusOf(id: string): Promise<Record<string, unknown>> {
  const { stdout } = await script('status', '-o', 'json');
  const views = JSON.parse(stdout) as Record<string, unknown>[];
  return views.find(({ node }) => node === id) ?? {};
}

export async function put(id: string, key: string, timeoutMs = 5_000): Promise<void> {
  await withClient(
    endpointOf(id),
    (client) => client.put(Buffer.from(key), Buffer.from('value')),
    timeoutMs,
  );
}

export function pids(): (number | undefined)[] {
  const state = readState(folder);
  return listNodeSpecs(layout).map(({ id }) => state?.nodes[id]?.process?.pid);
}

export function endpointOf(id: string): string {
  return listNodeSpecs(layout).find((place) => place.id === id)?.endpoint ?? '';
}

export async function withClient<T>(
  endpoint: string,
  use: (client: ReturnType<typeof openUnaryClient>) => Promise<T>,
  timeoutMs = 5_000,
): Promise<T> {
  const client = openUnaryClient(endpoint, { timeoutMs });
  try {
    return await use(client);
  } finally {
    client.close();
  }
}

export async function freeBasePort(count: number): Promise<number> {
  for (let basePort = 17_101; basePort < 18_000; basePort += count) {
    const places = listNodeSpecs({ nodeCount: count, basePort });
    if ((await findTakenPort(places)) === undefined) return basePort;
  }
  throw new Error('no free ports');
}
