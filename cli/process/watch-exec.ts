import { isUtf8 } from 'node:buffer';
import { formatVersion } from '../../src/core/records/version.js';
import type { WatchChange } from '../../src/client/api/types/watches.js';
import { CommandFailure } from '../output/failure.js';
import { bytesToDisplay } from '../output/byte-text.js';
import { CommandGroup } from './command-group.js';
import { OrphanGuard } from './orphan-guard.js';

/** How often process groups that have exited are removed from the tracked set. */
const PRUNE_INTERVAL_MS = 1_000;

/**
 * Runs the shell script of `kvctl watch --exec` once for each change. The key is passed in
 * environment variables and the value on standard input. Neither becomes part of the command line,
 * so whoever writes keys cannot inject commands. Background processes that the script starts may
 * keep running until `end` is called.
 */
export class WatchExec {
  /** The process groups of earlier and current runs that may still have running processes. */
  readonly #processGroups = new Set<CommandGroup>();
  /** Terminates those groups if kvctl itself is killed. */
  readonly #orphanGuard: OrphanGuard;
  readonly #pruneTimer = setInterval(() => {
    for (const group of this.#processGroups) this.#removeIfExited(group);
  }, PRUNE_INTERVAL_MS);

  constructor(
    private readonly script: string,
    private readonly graceMs: number,
  ) {
    this.#orphanGuard = new OrphanGuard(graceMs);
  }

  /**
   * Runs the script for one change, and rejects if it fails. Aborting `signal` terminates the
   * processes of all runs.
   */
  async run(change: WatchChange<Uint8Array | undefined>, signal: AbortSignal): Promise<void> {
    // A `resolved` event only reports the watch's progress, and changes no key.
    if (change.type === 'resolved') return;
    signal.throwIfAborted();
    // A `reset` event, which tells the consumer to discard its state, has no key and no version.
    const key = Buffer.from(change.type === 'reset' ? [] : change.key);
    const group = await CommandGroup.start(this.script, {
      guard: this.#orphanGuard,
      input: (change.type === 'put' && change.value) || Buffer.alloc(0),
      environment: {
        QUORATE_CHANGE: change.type,
        // An environment variable cannot hold NUL or invalid UTF-8. Such a key is passed only in
        // hex.
        QUORATE_KEY: isUtf8(key) && !key.includes(0) ? key.toString() : '',
        QUORATE_KEY_HEX: key.toString('hex'),
        QUORATE_VERSION: change.type === 'reset' ? '' : formatVersion(change.version),
      },
    });
    this.#processGroups.add(group);
    const end = (): void => void this.#terminateAll();
    signal.addEventListener('abort', end);
    if (signal.aborted) end();
    const { code, problem = `exited with ${code}`, interruptedBy } = await group.ended;
    signal.removeEventListener('abort', end);
    this.#removeIfExited(group);
    // The script runs in its own process group, so the terminal sent Ctrl-C only to the script.
    // Repeat the signal for kvctl's own process group (PID 0).
    if (interruptedBy !== undefined) process.kill(0, interruptedBy);
    // A command that was terminated may exit with 0 without having handled the change.
    signal.throwIfAborted();
    if (code === 0) return;
    const changeLabel = `${change.type} ${bytesToDisplay(key)}`.trimEnd();
    const message = `the command for "${changeLabel}" failed: ${problem}`;
    throw new CommandFailure(code, interruptedBy ? 'INTERRUPTED' : 'COMMAND_FAILED', message);
  }

  /** Terminates all remaining processes with SIGTERM, and after `graceMs` with SIGKILL. */
  async end(): Promise<void> {
    await this.#terminateAll();
    clearInterval(this.#pruneTimer);
  }

  async #terminateAll(): Promise<void> {
    await Promise.all([...this.#processGroups].map((group) => group.terminate(this.graceMs)));
  }

  #removeIfExited(group: CommandGroup): void {
    if (!group.isRunning()) this.#processGroups.delete(group);
  }
}
