import { KvError } from '../../src/core/errors.js';
import type { Kv, Leadership, Lock } from '../../src/index.js';
import { CommandGroup } from './command-group.js';
import { OrphanGuard } from './orphan-guard.js';
import { EXIT } from '../output/failure.js';
import { note } from '../output/output.js';
import { interrupted, interruption } from './interruption.js';
import { whyWaiting } from '../output/lease-view.js';

/** A lock or leadership that this process holds. */
export interface HeldLease {
  /** For messages: `lock jobs`. */
  readonly what: string;
  readonly token: string;
  /** Aborted when the lock or leadership is lost. */
  readonly signal: AbortSignal;
  isHeld(): boolean;
  /** Releases it. Resolves with false if it had been lost before. */
  giveUp(): Promise<boolean>;
}

function heldOf(what: string, lease: Lock | Leadership): HeldLease {
  const giveUp = () => ('resign' in lease ? lease.resign() : lease.release());
  return { what, token: lease.token, signal: lease.signal, isHeld: () => lease.held, giveUp };
}

const PASSED_ON: readonly NodeJS.Signals[] = ['SIGINT', 'SIGHUP', 'SIGQUIT', 'SIGUSR1', 'SIGUSR2'];

/**
 * Runs a command while a lock or leadership is held. Releases it once the command and all processes
 * that it started have ended, because any of them may rely on it.
 *
 * Signals are passed on to all of them. They are ended with SIGTERM, and after `graceMs` with
 * SIGKILL, in three cases: kvctl gets SIGTERM, the lock is lost, or the command leaves processes
 * behind.
 *
 * Resolves with the exit code of the command, or with {@link EXIT.lost} if the lock was lost.
 */
export async function runWhile(
  held: HeldLease,
  words: readonly string[],
  environment: NodeJS.ProcessEnv,
  graceMs: number,
): Promise<number> {
  const end = (): void => void starting.then((group) => group.end(graceMs));
  const passOn = (signal: NodeJS.Signals): void =>
    void starting.then((group) => group.signal(signal));
  const onLost = (): void => {
    const what = held.signal.reason instanceof Error ? held.signal.reason.message : held.what;
    note(`error: ${what} The command is being ended.`);
    end();
  };
  for (const signal of PASSED_ON) process.on(signal, passOn);
  process.on('SIGTERM', end);
  held.signal.addEventListener('abort', onLost, { once: true });
  // The handlers come first. A signal without one would end kvctl, and leave the command running.
  const starting: Promise<CommandGroup> = CommandGroup.start(words, {
    environment,
    guard: new OrphanGuard(graceMs),
    // While the command was stopped, the lock may have expired. Then the command must not run on.
    onContinue: () => held.isHeld() || end(),
  });
  if (held.signal.aborted) onLost();
  try {
    const group = await starting;
    const { code, problem, interruptedBy } = await group.ended;
    if (problem !== undefined) note(`error: ${problem}`);
    if (await group.endRest(graceMs))
      note(`warning: ended processes that ${words[0]} had left running`);
    const isKept = await release(held);
    // Without kvctl, Ctrl-C would have ended the script around the command too. The terminal sent
    // it to the command alone, so it is repeated here for our own process group.
    if (interruptedBy !== undefined) process.kill(0, interruptedBy);
    return isKept ? code : EXIT.lost;
  } finally {
    held.signal.removeEventListener('abort', onLost);
    process.off('SIGTERM', end);
    for (const signal of PASSED_ON) process.off(signal, passOn);
  }
}

/** After this time, people are told what kvctl is waiting for. */
const TELL_AFTER_MS = 1_000;

/**
 * Waits for a lock or leadership, and calls `use` with it. SIGINT and SIGTERM end the wait with exit
 * code 130; later they abort the signal of `use`. If the wait is long, says who holds `key`.
 */
export async function onceHeld(
  kv: Kv<Uint8Array>,
  { what, key }: { readonly what: string; readonly key: string },
  wait: (signal: AbortSignal) => Promise<Lock | Leadership>,
  use: (held: HeldLease, signal: AbortSignal) => Promise<number>,
): Promise<number> {
  let isOver = false;
  const tell = async (): Promise<void> => {
    const reason = await whyWaiting(kv, key, what);
    if (!isOver) note(reason);
  };
  const timer = setTimeout(() => void tell(), TELL_AFTER_MS);
  using stopped = interruption();
  const { signal } = stopped;
  const held = await wait(signal)
    .then((lease) => heldOf(what, lease))
    .catch((error: unknown) => {
      if (!signal.aborted) throw error;
    })
    .finally(() => {
      isOver = true;
      clearTimeout(timer);
    });
  if (held && !signal.aborted) return await use(held, signal);
  // The signal may have come while the lock was being granted.
  if (held) await release(held);
  throw interrupted('interrupted while waiting; nothing was run');
}

/**
 * Releases the lock or leadership. Resolves with false if it was lost before. If the release fails,
 * it expires by itself after --ttl.
 */
export async function release(held: HeldLease): Promise<boolean> {
  try {
    return (await held.giveUp()) && !held.signal.aborted;
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    if (!held.signal.aborted)
      note(
        `warning: ${held.what} could not be released, and stays taken until --ttl is over: ${error.message}`,
      );
    return !held.signal.aborted;
  }
}
