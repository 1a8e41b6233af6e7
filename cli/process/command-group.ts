// Starts, signals and terminates the child commands of `kvctl lock`, `kvctl elect` and `kvctl watch
// --exec`. In a terminal, a Perl helper (`terminal-job.ts`) runs the command as the foreground job,
// so that it can use the terminal. Without a terminal or without Perl, the command runs in a new
// session.

import { spawn, type ChildProcess, type StdioOptions } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, existsSync, openSync, readdirSync, readFileSync } from 'node:fs';
import { constants } from 'node:os';
import { createInterface } from 'node:readline';
import type { Duplex, Writable } from 'node:stream';
import { getSystemErrorMap } from 'node:util';
import type { OrphanGuard } from './orphan-guard.js';
import { TERMINAL_JOB_SCRIPT } from './terminal-job.js';
import { pollUntil, parseProcStatFields, tryOrUndefined } from './system.js';

/** How a command exited. */
export interface CommandExit {
  /**
   * The exit code, as in shells: 128 plus the signal number if a signal killed the command, and 126
   * or 127 if it could not run.
   */
  readonly code: number;
  /** Why the command could not run. */
  readonly problem?: string;
  /**
   * Set if Ctrl-C or Ctrl-\ killed the command. The terminal sent that signal only to the command,
   * and not to kvctl.
   */
  readonly interruptedBy?: NodeJS.Signals;
}

export interface CommandStartOptions {
  /** Added to the environment of kvctl. */
  readonly environment: NodeJS.ProcessEnv;
  /** Terminates the command if kvctl is killed or crashes. */
  readonly guard: OrphanGuard;
  /** The data for the command's standard input. By default, it inherits that of kvctl. */
  readonly input?: Uint8Array;
  /** Called when the command is about to continue, after Ctrl-Z has stopped it and kvctl. */
  readonly onContinue?: () => void;
}

type Stdin = 'inherit' | 'pipe';

interface StartedCommand {
  readonly stdin: Writable | null;
  /**
   * The PID of the command, which is also the id of its process group. Undefined if it could not be
   * started.
   */
  readonly id: number | undefined;
  readonly ended: Promise<CommandExit>;
}

const POLL_INTERVAL_MS = 50;
/** Windows has no process groups, so only the command itself can be terminated there. */
const HAS_GROUPS = process.platform !== 'win32';

/**
 * Runs a command in its own process group, so that signals reach all processes that it starts, and
 * all of them can be terminated. Only processes that leave the group, as daemons do, escape.
 */
export class CommandGroup {
  readonly ended: Promise<CommandExit>;
  /**
   * The process group id. It is cleared once the group is empty, because the system may reuse it.
   */
  #groupId: number | undefined;
  readonly #orphanGuard: OrphanGuard;
  #termination: Promise<void> | undefined;

  private constructor({ id, ended, stdin }: StartedCommand, { guard, input }: CommandStartOptions) {
    this.#groupId = id;
    this.ended = ended;
    this.#orphanGuard = guard;
    // As in kill(2), a negative id denotes the whole process group.
    if (id !== undefined) guard.add(-id);
    // A command need not read its input.
    stdin?.on('error', () => {}).end(input);
  }

  /** `command` is a program with its arguments, or a script for the shell. */
  static async start(
    command: readonly string[] | string,
    options: CommandStartOptions,
  ): Promise<CommandGroup> {
    const { environment, input, onContinue = () => {} } = options;
    const env = { ...process.env, ...environment };
    const stdin = input === undefined ? 'inherit' : 'pipe';
    if (!hasTerminal()) return new CommandGroup(startDetached(command, env, stdin), options);
    const words = typeof command === 'string' ? ['/bin/sh', '-c', command] : command;
    const started = await startInTerminal(words, env, stdin, onContinue);
    const group = new CommandGroup(started ?? startDetached(command, env, stdin), options);
    if (started === undefined) group.#forwardJobControl(onContinue);
    return group;
  }

  signal(signal: NodeJS.Signals): void {
    // Sending fails if no process is left, or if they run as another user.
    if (this.#groupId !== undefined) signalGroup(this.#groupId, signal);
  }

  /** Terminates all processes of the group with SIGTERM, and after `graceMs` with SIGKILL. */
  terminate(graceMs: number): Promise<void> {
    return (this.#termination ??= this.#terminate(graceMs));
  }

  /**
   * Terminates any processes that the command left running, and returns whether there were any.
   * Returns false if `terminate` was called earlier.
   */
  async terminateLeftovers(graceMs: number): Promise<boolean> {
    // Processes that are about to exit get one poll interval to do so.
    const hasLeftovers =
      this.#termination === undefined && !(await this.#waitUntilEmpty(POLL_INTERVAL_MS));
    await this.terminate(graceMs);
    return hasLeftovers;
  }

  async #terminate(graceMs: number): Promise<void> {
    if (!this.isRunning()) return;
    this.signal('SIGTERM');
    // A stopped process handles SIGTERM only once it is continued.
    this.signal('SIGCONT');
    if (!(await this.#waitUntilEmpty(graceMs))) {
      this.signal('SIGKILL');
      await this.#waitUntilEmpty(graceMs);
    }
  }

  #waitUntilEmpty(limitMs: number): Promise<boolean> {
    return pollUntil(limitMs, POLL_INTERVAL_MS, () => !this.isRunning());
  }

  /**
   * Whether any process of the group is running. Zombies do not count, because a container may have
   * no init process to reap them. Once the group is empty, this also forgets its id, and
   * unregisters it from the orphan guard.
   */
  isRunning(): boolean {
    const id = this.#groupId;
    if (id === undefined) return false;
    if (hasProcesses(id)) return true;
    this.#groupId = undefined;
    this.#orphanGuard.delete(-id);
    return false;
  }

  /**
   * Emulates job control when Perl is unavailable. Ctrl-Z then reaches only kvctl, which must stop
   * and continue the command itself.
   */
  #forwardJobControl(onContinue: () => void): void {
    const stop = (): void => {
      this.signal('SIGSTOP');
      process.kill(process.pid, 'SIGSTOP');
    };
    const resume = (): void => {
      onContinue();
      this.signal('SIGCONT');
    };
    process.on('SIGTSTP', stop).on('SIGCONT', resume);
    void this.ended.then(() => process.off('SIGTSTP', stop).off('SIGCONT', resume));
  }
}

/** Whether kvctl runs in a terminal, even if stdin and stdout are redirected. */
function hasTerminal(): boolean {
  const terminal = tryOrUndefined(() => openSync('/dev/tty', 'r+'));
  if (terminal !== undefined) closeSync(terminal);
  return terminal !== undefined;
}

/** Starts the command in a new session, which has no terminal. */
function startDetached(
  command: readonly string[] | string,
  env: NodeJS.ProcessEnv,
  stdin: Stdin,
): StartedCommand {
  const shell = typeof command === 'string';
  const [file = '', ...args] = shell ? [command] : command;
  const stdio: StdioOptions = [stdin, 'inherit', 'inherit'];
  const child = spawn(file, args, { stdio, env, shell, detached: HAS_GROUPS });
  return {
    id: child.pid,
    stdin: child.stdin,
    ended: waitForExit(child, shell ? 'the shell' : file),
  };
}

async function waitForExit(child: ChildProcess, file: string): Promise<CommandExit> {
  try {
    const [code, signal] = (await once(child, 'exit')) as [number | null, NodeJS.Signals | null];
    return { code: code ?? 128 + (signal === null ? 0 : constants.signals[signal]) };
  } catch (error) {
    const { code = '', message } = error as NodeJS.ErrnoException;
    return describeStartFailure(file, code, message);
  }
}

/**
 * Starts the command in the foreground of the terminal. Returns undefined if the Perl helper cannot
 * run.
 */
async function startInTerminal(
  words: readonly string[],
  env: NodeJS.ProcessEnv,
  stdin: Stdin,
  onContinue: () => void,
): Promise<StartedCommand | undefined> {
  const helper = spawn('perl', ['-e', TERMINAL_JOB_SCRIPT, '--', ...words], {
    stdio: [stdin, 'inherit', 'inherit', 'pipe'],
    // Keeps Perl from warning about a missing locale.
    env: { ...env, PERL_BADLANG: '0' },
  });
  // Perl has no process id if it could not be started.
  if (helper.on('error', () => {}).pid === undefined) return undefined;
  const exited = once(helper, 'exit');
  // File descriptor 3 carries the helper's messages and kvctl's responses.
  const channel = helper.stdio[3] as Duplex;
  const lines = createInterface({ input: channel })[Symbol.asyncIterator]();
  const firstLine = await lines.next();
  if (firstLine.done === true) return undefined;
  // The helper's first line is `started PID`.
  const id = Number(firstLine.value.split(' ')[1]);
  const ended = handleHelperMessages(lines, channel, words[0] ?? '', onContinue);
  // Perl must have exited too, so that no zombie remains.
  return { id, stdin: helper.stdin, ended: exited.then(() => ended) };
}

/**
 * Handles the Perl helper's messages until the command exits: `failed ERRNO`, `stopped` and
 * `ended STATUS HAD_TERMINAL`. After `stopped`, a newline tells the helper to continue the command.
 */
async function handleHelperMessages(
  lines: AsyncIterable<string>,
  channel: Duplex,
  file: string,
  onContinue: () => void,
): Promise<CommandExit> {
  let failure: CommandExit | undefined;
  for await (const line of lines) {
    const [messageType, numericField, hadTerminal] = line.split(' ');
    if (messageType === 'failed') {
      // Node.js lists system errors under their negated errno.
      const [code, message] = getSystemErrorMap().get(-Number(numericField)) ?? [
        '',
        'unknown reason',
      ];
      failure = describeStartFailure(file, code, message);
    } else if (messageType === 'stopped') {
      onContinue();
      channel.write('\n');
    } else if (messageType === 'ended') {
      return failure ?? decodeWaitStatus(Number(numericField), hadTerminal === '1');
    }
  }
  // The helper exited without reporting a status, so report the command as killed.
  return { code: 128 + constants.signals.SIGKILL };
}

/**
 * Decodes a waitpid status. Its low 7 bits are the terminating signal, and its second byte is the
 * exit code.
 */
function decodeWaitStatus(status: number, hadTerminal: boolean): CommandExit {
  const signal = status & 0x7f;
  if (signal === 0) return { code: status >> 8 };
  const keyboardSignal = (['SIGINT', 'SIGQUIT'] as const).find(
    (name) => constants.signals[name] === signal,
  );
  const code = 128 + signal;
  return hadTerminal && keyboardSignal !== undefined
    ? { code, interruptedBy: keyboardSignal }
    : { code };
}

/**
 * Describes a command that could not be started, with the exit codes and messages that shells use.
 */
function describeStartFailure(file: string, errno: string, message: string): CommandExit {
  if (errno === 'ENOENT') return { code: 127, problem: `${file}: command not found` };
  const reason = errno === 'EACCES' ? 'permission denied: it is not executable' : message;
  return { code: 126, problem: `${file}: ${reason}` };
}

/** Returns whether the signal could be sent. Signal 0 only tests whether the group exists. */
function signalGroup(group: number, signal: NodeJS.Signals | 0): boolean {
  return tryOrUndefined(() => process.kill(HAS_GROUPS ? -group : group, signal)) === true;
}

/** Whether the group has a live process. Zombies can be excluded only on Linux, through /proc. */
function hasProcesses(group: number): boolean {
  if (!signalGroup(group, 0)) return false;
  // /proc may be missing, or show another PID namespace, in which the ids mean other processes.
  if (process.platform !== 'linux' || !existsSync(`/proc/self/task/${process.pid}`)) return true;
  return readdirSync('/proc').some((pid) => isRunningInGroup(group, pid));
}

/**
 * Whether the /proc entry `pid` is a process in `group` that is neither a zombie (Z) nor dead (X).
 */
function isRunningInGroup(group: number, pid: string): boolean {
  if (!/^\d+$/.test(pid)) return false;
  const stat = tryOrUndefined(() => readFileSync(`/proc/${pid}/stat`, 'latin1'));
  const [state = '', , processGroup] = parseProcStatFields(stat ?? '');
  return Number(processGroup) === group && !'ZX'.includes(state);
}
