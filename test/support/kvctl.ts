import { spawn, type ChildProcessWithoutNullStreams } from 'node:child_process';
import { once } from 'node:events';
import { built } from './paths.js';

/** The kvctl of this build. */
export const KVCTL = built('cli/kvctl.js');

/** The arguments of kvctl. A string is split at its spaces. */
export type KvctlArgs = string | readonly string[];

export interface KvctlOptions {
  /** Passed as KVCTL_ENDPOINTS. */
  readonly endpoints?: readonly string[];
  readonly cwd?: string;
  /** Added to the environment of this process. */
  readonly env?: NodeJS.ProcessEnv;
  /** The path of `kvctl.js`, which may be that of another release. Default: {@link KVCTL}. */
  readonly program?: string;
  /** Options of Node.js itself, such as `--import`. */
  readonly nodeFlags?: readonly string[];
  /** A script of `sh` that runs the command as `"$@"`, for pipes and limits. */
  readonly script?: string;
  /** How standard output is decoded, such as `hex` for binary data. Default: `utf8`. */
  readonly encoding?: BufferEncoding;
}

export interface KvctlResult {
  /** The exit code, or null if a signal ended the process. */
  readonly code: number | null;
  readonly stdout: string;
  readonly stderr: string;
}

export interface KvctlProcess {
  readonly child: ChildProcessWithoutNullStreams;
  /** What it has printed so far. */
  readonly output: { readonly stdout: string; readonly stderr: string };
  readonly ended: Promise<KvctlResult>;
}

/**
 * Keeps only the last use of each of these options, with the words that follow it. A helper's
 * defaults can then be overridden, although kvctl refuses a repetition.
 */
export function keepLast(args: readonly string[], names: readonly string[] = args): string[] {
  const uses: string[][] = [];
  for (const word of args)
    if (word.startsWith('--') || uses.length === 0) uses.push([word]);
    else uses.at(-1)?.push(word);
  const isOverridden = ([name = '']: string[], index: number) =>
    names.includes(name) && uses.slice(index + 1).some(([later]) => later === name);
  return uses.filter((use, index) => !isOverridden(use, index)).flat();
}

/** Starts kvctl, and leaves its standard input open. */
export function startKvctl(args: KvctlArgs, options: KvctlOptions = {}): KvctlProcess {
  const { endpoints, cwd, program = KVCTL, nodeFlags = [], script, encoding = 'utf8' } = options;
  const env = {
    ...process.env,
    ...(endpoints && { KVCTL_ENDPOINTS: endpoints.join() }),
    ...options.env,
  };
  const command = [...nodeFlags, program, ...(typeof args === 'string' ? args.split(' ') : args)];
  const child =
    script === undefined
      ? spawn(process.execPath, command, { cwd, env })
      : spawn('sh', ['-c', script, 'sh', process.execPath, ...command], { cwd, env });
  // A command may end before it has read all of its input.
  child.stdin.on('error', () => {});
  const output = { stdout: '', stderr: '' };
  child.stdout.setEncoding(encoding).on('data', (text: string) => void (output.stdout += text));
  child.stderr.setEncoding('utf8').on('data', (text: string) => void (output.stderr += text));
  const ended = once(child, 'close').then(() => ({ code: child.exitCode, ...output }));
  return { child, output, ended };
}

type RunOptions = KvctlOptions & { readonly input?: string | Uint8Array };

/** Runs kvctl to its end, whatever its exit code. */
export function kvctl(args: KvctlArgs, options: RunOptions = {}): Promise<KvctlResult> {
  const { child, ended } = startKvctl(args, options);
  child.stdin.end(options.input);
  return ended;
}

/** Runs kvctl, and returns its standard output. Throws unless it exits with 0. */
export async function kvctlOk(args: KvctlArgs, options: RunOptions = {}): Promise<string> {
  const { code, stdout, stderr } = await kvctl(args, options);
  if (code === 0) return stdout;
  throw new Error(`kvctl ${[args].flat().join(' ')} exited with ${code}:\n${stderr}${stdout}`);
}

/** Runs kvctl, and returns its exit code and all that it printed, as `CODE: OUTPUT`. */
export async function kvctlTranscript(args: KvctlArgs, options: RunOptions = {}): Promise<string> {
  const { code, stdout, stderr } = await kvctl(args, options);
  return `${code}: ${stdout}${stderr}`;
}

/** Waits for a command with `-o json`, and parses its output. Throws unless it exits with 0. */
export async function resultOf({ ended }: KvctlProcess): Promise<Record<string, unknown>> {
  const { code, stdout, stderr } = await ended;
  if (code !== 0) throw new Error(`kvctl exited with ${code}:\n${stderr}`);
  return JSON.parse(stdout) as Record<string, unknown>;
}
