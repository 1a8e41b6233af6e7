// Tests how a command and all its processes end. No cluster is needed: `held-command.ts` fakes the
// lock.
//
// That program runs a command as `kvctl lock` does, and prints `released` when it releases the
// lock. It exits with the command's code, with 143 after SIGTERM, or with 9 if the lock was lost.
import { spawn, type ChildProcessByStdio } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Readable, Writable } from 'node:stream';
import { beforeEach, describe, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { built } from '../../support/paths.js';
import { tempFolder } from '../../support/temp-folder.js';

const HELD_COMMAND = built('test/system/integration/held-command.js');
const LONG_MS = 60_000;
const CTRL_C = '\u0003';
const CTRL_Z = '\u001a';

let folder: string;

beforeEach(() => {
  folder = tempFolder();
});

type Running = ChildProcessByStdio<Writable, Readable, Readable>;

class Program {
  output = '';
  readonly #child: Running;
  readonly #ended: Promise<unknown[]>;

  constructor(file: string, args: readonly string[]) {
    this.#child = spawn(file, args, { cwd: folder, stdio: ['pipe', 'pipe', 'pipe'] });
    for (const stream of [this.#child.stdout, this.#child.stderr]) {
      stream.setEncoding('utf8').on('data', (text: string) => (this.output += text));
    }
    this.#ended = once(this.#child, 'close');
  }

  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal);
  }

  type(text: string): void {
    this.#child.stdin.write(text);
  }

  /** Waits for `text` in the output after the last text that was waited for. */
  async waitFor(text: string): Promise<void> {
    await eventually(`"${text}" in ${this.output}`, () => this.output.includes(text));
    this.output = this.output.slice(this.output.indexOf(text) + text.length);
  }

  async ended(): Promise<number | null> {
    const [code] = await this.#ended;
    return code as number | null;
  }
}

/**
 * `graceMs` is the time between SIGTERM and SIGKILL. With `lostAfterMs` 0, the lock is never lost.
 */
function runUnderLock(script: string, graceMs = LONG_MS, lostAfterMs = 0): Program {
  const words = ['sh', '-c', script];
  return new Program(process.execPath, [
    HELD_COMMAND,
    String(graceMs),
    String(lostAfterMs),
    ...words,
  ]);
}

/** Starts an interactive shell on a terminal of its own. */
async function startShell(): Promise<Program> {
  const program = new Program('script', ['-qfc', 'env PS1="$ " bash --norc -i', '/dev/null']);
  await program.waitFor('$ ');
  return program;
}

/** Whether the process whose id is in this file still runs. */
function isRunning(file: string): boolean {
  try {
    process.kill(Number(readFileSync(join(folder, file), 'utf8')), 0);
    return !isZombie(file);
  } catch {
    return false;
  }
}

function isZombie(file: string): boolean {
  const id = readFileSync(join(folder, file), 'utf8').trim();
  return existsSync('/proc') && /\) Z /.test(readFileSync(`/proc/${id}/stat`, 'latin1'));
}

/** Starts a process that would outlive the command, and writes its id to the file `child`. */
const START_BACKGROUND_CHILD = 'sleep 600 & echo $! > child;';

describe('a command under a lock', () => {
  test('is ended with all its processes, and only then is the lock released', async () => {
    const program = runUnderLock(
      `${START_BACKGROUND_CHILD} echo ready; sleep 600; echo not reached`,
    );
    await program.waitFor('ready');
    program.signal('SIGTERM');
    await program.waitFor('released');
    expect(isRunning('child')).toBe(false);
    expect(await program.ended()).toBe(143);
  });

  test('is ended although SIGTERM comes at the moment of its start', async () => {
    // The command itself sends SIGTERM to its parent, as its first action.
    const program = runUnderLock('echo $$ > child; kill $PPID; exec sleep 60 >&- 2>&-');
    expect([await program.ended(), isRunning('child')]).toEqual([143, false]);
    await program.waitFor('released');
  });

  test('is ended with all its processes if kvctl is killed, even if they ignore SIGTERM', async () => {
    const traps = `trap '' TERM USR2; ${START_BACKGROUND_CHILD} trap 'echo passed on' USR2;`;
    const program = runUnderLock(
      `${traps} echo ready; while :; do sleep 0.1; done`,
      /* graceMs */ 200,
    );
    await program.waitFor('ready');
    // Once kvctl passes signals on, it has finished starting the command.
    program.signal('SIGUSR2');
    await program.waitFor('passed on');
    program.signal('SIGKILL');
    await eventually('the processes have ended', () => !isRunning('child'));
    expect(await program.ended()).toBe(null);
  });

  test('is killed if it does not end in time after the lock is lost', async () => {
    const program = runUnderLock(
      `trap "" TERM; ${START_BACKGROUND_CHILD} while :; do sleep 1; done`,
      /* graceMs */ 200,
      /* lostAfterMs */ 500,
    );
    await program.waitFor('The lock is lost.');
    await program.waitFor('released');
    expect(isRunning('child')).toBe(false);
    expect(await program.ended()).toBe(9);
  });

  test('leaves no process running, and a warning says if some had to be ended', async () => {
    const program = runUnderLock(`${START_BACKGROUND_CHILD} exit 3`);
    await program.waitFor('terminated processes that sh had left running');
    await program.waitFor('released');
    expect(isRunning('child')).toBe(false);
    expect(await program.ended()).toBe(3);
  });

  test('that cannot be run gives the exit code of a shell', async () => {
    // A shell exits with 127 if a command does not exist, and with 126 if it is not executable.
    for (const [word, code] of [
      ['./none', 127],
      ['/', 126],
    ] as const) {
      const program = new Program(process.execPath, [
        HELD_COMMAND,
        /* graceMs */ '1',
        /* lostAfterMs */ '0',
        word,
      ]);
      expect(await program.ended()).toBe(code);
    }
  });
});

describe.skipIf(process.platform !== 'linux')('at a terminal', () => {
  const underLock = `'${process.execPath}' '${HELD_COMMAND}' ${LONG_MS} 0`;

  test('a command gets Ctrl-C once, even if stdin is redirected', async () => {
    const program = await startShell();
    for (const stdin of ['', '</dev/null']) {
      // The empty quotes keep the terminal's echo of the typed line from matching a wait.
      const script = `trap "echo x >> caught" INT; echo re""ady; while ! test -e go; do sleep 0.1; done`;
      program.type(`rm -f go caught; ${underLock} bash -c '${script}' ${stdin}; echo en""ded $?\n`);
      await program.waitFor('ready');
      program.type(CTRL_C);
      await eventually('it is caught', () => existsSync(join(folder, 'caught')));
      program.type('\n');
      writeFileSync(join(folder, 'go'), '');
      await program.waitFor('ended 0');
      expect(readFileSync(join(folder, 'caught'), 'utf8')).toBe('x\n');
    }
    program.type('exit\n');
    await program.ended();
  });

  test('a command can read, is stopped by Ctrl-Z, and is continued by fg', async () => {
    const program = await startShell();
    const script = 'read one; echo got $one; read two </dev/tty; echo got $two';
    program.type(`${underLock} sh -c '${script}'\n`);
    program.type('first\n');
    await program.waitFor('got first');
    program.type(CTRL_Z);
    await program.waitFor('Stopped');
    program.type('echo the shell is""" back"\n');
    await program.waitFor('the shell is back');
    program.type('fg\n');
    program.type('second\n');
    await program.waitFor('got second');
    await program.waitFor('released');
    program.type('exit\n');
    await program.ended();
  });
});
