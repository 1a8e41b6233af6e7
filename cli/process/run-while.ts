// The shared logic of `kvctl lock` and `kvctl elect`: waiting for a lock or leadership (a "lease"),
// running a child command while it is held, and releasing it.

import { KvError } from '../../src/core/errors.js';
import type { Kv, Leadership, Lock } from '../../src/index.js';
import { CommandGroup } from './command-group.js';
import { OrphanGuard } from './orphan-guard.js';
import { EXIT } from '../output/failure.js';
import { note } from '../output/output.js';
import { interruptedError, listenForInterrupt } from './interruption.js';
import { describeLeaseWait } from '../output/lease-view.js';

/** A lock or leadership that this process holds. */
export interface HeldLease {
  /** Names the lease in messages, as in `lock jobs`. */
  readonly what: string;
  /** The fencing token, which increases with each holder. */
  readonly token: string;
  /** Aborted when the lock or leadership is lost. */
  readonly signal: AbortSignal;
  isHeld(): boolean;
  /** Releases the lease. Resolves with false if it had already been lost. */
  release(): Promise<boolean>;
}

function toHeldLease(what: string, lease: Lock | Leadership): HeldLease {
  const release = () => ('resign' in lease ? lease.resign() : lease.release());
  return { what, token: lease.token, signal: lease.signal, isHeld: () => lease.held, release };
}

const FORWARDED_SIGNALS: readonly NodeJS.Signals[] = [
  'SIGINT',
  'SIGHUP',
  'SIGQUIT',
  'SIGUSR1',
  'SIGUSR2',
];

/**
 * Runs a command while a lease is held. Releases the lease only after the command and all processes
 * that it started have exited, because any of them may rely on it.
 *
 * Signals are forwarded to all of these processes. They are terminated with SIGTERM, and after
 * `graceMs` with SIGKILL, in three cases: kvctl receives SIGTERM, the lease is lost, or the command
 * exits and leaves processes running.
 *
 * Resolves with the command's exit code, or with {@link EXIT.lost} if the lease was lost.
 */
export async function runWhileHeld(
  held: HeldLease,
  commandLine: readonly string[],
  environment: NodeJS.ProcessEnv,
  graceMs: number,
): Promise<number> {
  // `groupPromise` is declared below, but is set before any of these handlers can run.
  const terminate = (): void => void groupPromise.then((group) => group.terminate(graceMs));
  const forwardSignal = (signal: NodeJS.Signals): void =>
    void groupPromise.then((group) => group.signal(signal));
  const onLost = (): void => {
    const lossReason = held.signal.reason instanceof Error ? held.signal.reason.message : held.what;
    note(`error: ${lossReason} The command is being terminated.`);
    terminate();
  };
  for (const signal of FORWARDED_SIGNALS) process.on(signal, forwardSignal);
  process.on('SIGTERM', terminate);
  held.signal.addEventListener('abort', onLost, { once: true });
  // The handlers are installed before the command starts. An unhandled signal would kill kvctl and
  // leave the command running.
  const groupPromise: Promise<CommandGroup> = CommandGroup.start(commandLine, {
    environment,
    // A watchdog process, which terminates the command if kvctl is killed.
    guard: new OrphanGuard(graceMs),
    // The lease may have expired while the command was stopped by Ctrl-Z. If so, the command must
    // not continue.
    onContinue: () => {
      if (!held.isHeld()) terminate();
    },
  });
  if (held.signal.aborted) onLost();
  try {
    const group = await groupPromise;
    const { code, problem, interruptedBy } = await group.ended;
    if (problem !== undefined) note(`error: ${problem}`);
    if (await group.terminateLeftovers(graceMs))
      note(`warning: terminated processes that ${commandLine[0]} had left running`);
    const wasHeldThroughout = await releaseLease(held);
    // Without kvctl in between, Ctrl-C would also have interrupted the calling script. The terminal
    // sent it only to the command, so repeat it for kvctl's own process group (PID 0).
    if (interruptedBy !== undefined) process.kill(0, interruptedBy);
    return wasHeldThroughout ? code : EXIT.lost;
  } finally {
    held.signal.removeEventListener('abort', onLost);
    process.off('SIGTERM', terminate);
    for (const signal of FORWARDED_SIGNALS) process.off(signal, forwardSignal);
  }
}

/** After waiting this long, kvctl tells the user what it is waiting for. */
const WAIT_NOTICE_DELAY_MS = 1_000;

/**
 * Waits for a lease with `acquire`, and calls `use` with it. During the wait, SIGINT and SIGTERM
 * fail the command with exit code 130. Afterward, they abort the signal that is passed to `use`. If
 * the wait is long, it prints who holds the lease, whose record is at `key`.
 */
export async function acquireAndRun(
  kv: Kv<Uint8Array>,
  { what, key }: { readonly what: string; readonly key: string },
  acquire: (signal: AbortSignal) => Promise<Lock | Leadership>,
  use: (held: HeldLease, signal: AbortSignal) => Promise<number>,
): Promise<number> {
  let isWaitOver = false;
  const printWaitNotice = async (): Promise<void> => {
    const reason = await describeLeaseWait(kv, key, what);
    if (!isWaitOver) note(reason);
  };
  const timer = setTimeout(() => void printWaitNotice(), WAIT_NOTICE_DELAY_MS);
  using interrupt = listenForInterrupt();
  const { signal } = interrupt;
  const held = await acquire(signal)
    .then((lease) => toHeldLease(what, lease))
    .catch((error: unknown) => {
      // An interrupt is not rethrown. It leaves `held` undefined, and is reported below.
      if (!signal.aborted) throw error;
    })
    .finally(() => {
      isWaitOver = true;
      clearTimeout(timer);
    });
  if (held && !signal.aborted) return await use(held, signal);
  // The signal may have come while the lock was being granted.
  if (held) await releaseLease(held);
  throw interruptedError('interrupted while waiting; nothing was run');
}

/**
 * Releases the lease. Resolves with false if it had already been lost. If the release fails, this
 * prints a warning, and the lease expires after --ttl.
 */
export async function releaseLease(held: HeldLease): Promise<boolean> {
  try {
    return (await held.release()) && !held.signal.aborted;
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    if (!held.signal.aborted)
      note(
        `warning: ${held.what} could not be released, and remains held until --ttl expires: ${error.message}`,
      );
    return !held.signal.aborted;
  }
}
