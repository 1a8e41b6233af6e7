import { isUtf8 } from 'node:buffer';
import { formatVersion } from '../../src/core/records/version.js';
import type { WatchChange } from '../../src/client/watch/change.js';
import { CommandFailure } from '../output/failure.js';
import { bytesToDisplay } from '../output/byte-text.js';
import { CommandGroup } from './command-group.js';
import { OrphanGuard } from './orphan-guard.js';

const FORGET_EVERY_MS = 1_000;

/**
 * The command of `kvctl watch --exec`. Key and value never become part of the command line, so
 * whoever writes keys cannot inject commands. What it leaves in the background may run until `end`.
 */
export class ChangeCommand {
  readonly #groups = new Set<CommandGroup>();
  readonly #guard: OrphanGuard;
  readonly #forgetting = setInterval(() => {
    for (const group of this.#groups) this.#forgetIfGone(group);
  }, FORGET_EVERY_MS);

  constructor(
    private readonly script: string,
    private readonly graceMs: number,
  ) {
    this.#guard = new OrphanGuard(graceMs);
  }

  /** Rejects if the command fails. `signal` ends it. */
  async run(change: WatchChange<Uint8Array | undefined>, signal: AbortSignal): Promise<void> {
    if (change.type === 'resolved') return;
    signal.throwIfAborted();
    const key = Buffer.from(change.type === 'reset' ? [] : change.key);
    const group = await CommandGroup.start(this.script, {
      guard: this.#guard,
      input: (change.type === 'put' && change.value) || Buffer.alloc(0),
      environment: {
        QUORATE_CHANGE: change.type,
        QUORATE_KEY: isUtf8(key) && !key.includes(0) ? key.toString() : '',
        QUORATE_KEY_HEX: key.toString('hex'),
        QUORATE_VERSION: change.type === 'reset' ? '' : formatVersion(change.version),
      },
    });
    this.#groups.add(group);
    const end = (): void => void this.#endAll();
    signal.addEventListener('abort', end);
    if (signal.aborted) end();
    const { code, problem = `exited with ${code}`, interruptedBy } = await group.ended;
    signal.removeEventListener('abort', end);
    this.#forgetIfGone(group);
    // The terminal sent Ctrl-C to the command alone, but it was meant for kvctl too.
    if (interruptedBy !== undefined) process.kill(0, interruptedBy);
    // A command that was told to end may exit with 0, and yet not have handled the change.
    signal.throwIfAborted();
    if (code === 0) return;
    const what = `${change.type} ${bytesToDisplay(key)}`.trimEnd();
    const message = `the command for "${what}" failed: ${problem}`;
    throw new CommandFailure(code, interruptedBy ? 'INTERRUPTED' : 'COMMAND_FAILED', message);
  }

  /** Ends all processes that still run: with SIGTERM, and after `graceMs` with SIGKILL. */
  async end(): Promise<void> {
    await this.#endAll();
    clearInterval(this.#forgetting);
  }

  async #endAll(): Promise<void> {
    await Promise.all([...this.#groups].map((group) => group.end(this.graceMs)));
  }

  #forgetIfGone(group: CommandGroup): void {
    if (!group.isRunning()) this.#groups.delete(group);
  }
}
