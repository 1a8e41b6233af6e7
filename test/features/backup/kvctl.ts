import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { KVCTL } from '../../support/kvctl.js';

/** Starts kvctl by a script of `sh`, in which `"$@"` is the command. */
export function startKvctl(args: readonly string[], script = 'exec "$@"') {
  const child = spawn('sh', ['-c', script, 'sh', process.execPath, KVCTL, ...args]);
  const said = { out: '', err: '' };
  child.stdout.setEncoding('utf8').on('data', (text: string) => void (said.out += text));
  child.stderr.setEncoding('utf8').on('data', (text: string) => void (said.err += text));
  return {
    child,
    said,
    ended: once(child, 'close').then(([code]) => ({ code: code as number | null, ...said })),
  };
}

/** What a command with `-o json` has printed. Throws if it failed. */
export async function resultOf({
  ended,
}: ReturnType<typeof startKvctl>): Promise<Record<string, unknown>> {
  const { code, out, err } = await ended;
  if (code !== 0) throw new Error(`kvctl ended with ${code}: ${err}`);
  return JSON.parse(out) as Record<string, unknown>;
}
