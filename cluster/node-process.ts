// Spawns and stops the `kvctl serve` processes of the local cluster, and checks their ports.

import { spawn, type ChildProcess } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { closeSync, mkdirSync, openSync, renameSync, statSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { fileURLToPath } from 'node:url';
import {
  identityFile,
  logFile,
  buildServeArguments,
  type LocalLayout,
  type LocalNodeSpec,
} from './state/layout.js';
import {
  hasExited,
  inspectProcess,
  inspectSpawnedProcess,
  signalOwnProcess,
  TOKEN_VARIABLE,
  type ProcessIdentity,
} from './state/own-process.js';
import { Problem } from './problem.js';
import { pollUntil } from '../cli/process/system.js';

/** Relative to the compiled file in dist/cluster/. */
const KVCTL_PATH = fileURLToPath(new URL('../cli/kvctl.js', import.meta.url));
/** A log that is larger when its node starts is rotated to `n1.log.1`, replacing that file. */
const MAX_LOG_BYTES = 32 * 1024 * 1024;
/** Must be longer than the time that a node has to finish its requests (`--grace-ms`, 10 s). */
const STOP_GRACE_MS = 15_000;
const KILL_GRACE_MS = 5_000;
const POLL_INTERVAL_MS = 25;

export interface StartedNode {
  readonly spec: LocalNodeSpec;
  /** The process id, start time and token by which later runs recognize the process. */
  readonly identity: ProcessIdentity;
  readonly child: ChildProcess;
  /** Offset in the log file at which the log of this run begins. */
  readonly logOffset: number;
}

/** Starts a node that outlives this process and writes to its log. Does not wait for it. */
export function startNodeProcess(
  layout: LocalLayout,
  spec: LocalNodeSpec,
  stateFolder: string,
  kvctl = KVCTL_PATH,
): StartedNode {
  // The token in its environment distinguishes this process from a later one with the same id.
  const token = randomBytes(16).toString('hex');
  const file = logFile(stateFolder, spec.id);
  mkdirSync(stateFolder, { recursive: true });
  const logOffset = prepareLog(file);
  const log = openSync(file, 'a');
  try {
    const args = buildServeArguments(kvctl, layout, spec, stateFolder);
    const child = spawn(process.execPath, args, {
      detached: true,
      stdio: ['ignore', log, log],
      // QUORATE_IDENTITY names the TLS identity file. It is always overridden, because the shell
      // may have set a user's identity, which a node must not inherit.
      env: {
        ...process.env,
        QUORATE_IDENTITY: identityFile(layout, spec.id),
        [TOKEN_VARIABLE]: token,
      },
    });
    // If the start fails, there is no process id, which is reported below.
    child.once('error', () => {});
    child.unref();
    const { pid } = child;
    const info = pid === undefined ? undefined : inspectSpawnedProcess(pid);
    if (pid === undefined || info === undefined) {
      throw new Problem(`${spec.id} could not be started with ${process.execPath}.`);
    }
    return { spec, identity: { pid, startTime: info.startTime, token }, child, logOffset };
  } finally {
    closeSync(log);
  }
}

/**
 * Sends SIGTERM, then SIGKILL after a grace period. Resumes a paused process so that it can exit.
 */
export async function stopProcess(
  identity: ProcessIdentity,
): Promise<'stopped' | 'killed' | 'was gone'> {
  if (signalOwnProcess(identity, 'SIGTERM') === 'gone') return 'was gone';
  signalOwnProcess(identity, 'SIGCONT');
  if (await waitForExit(identity, STOP_GRACE_MS)) return 'stopped';
  await killProcess(identity);
  return 'killed';
}

/** Sends SIGKILL, so the process cannot finish anything. */
export async function killProcess(identity: ProcessIdentity): Promise<'killed' | 'was gone'> {
  if (signalOwnProcess(identity, 'SIGKILL') === 'gone') return 'was gone';
  if (await waitForExit(identity, KILL_GRACE_MS)) return 'killed';
  throw new Problem(
    `Process ${identity.pid} still exists ${KILL_GRACE_MS / 1_000} s after SIGKILL. This usually means that it is blocked on a hung disk; see \`dmesg\`.`,
  );
}

/** Returns the first of these nodes whose port is already in use. */
export async function findTakenPort(
  specs: readonly LocalNodeSpec[],
): Promise<LocalNodeSpec | undefined> {
  const taken = await Promise.all(specs.map(isPortTaken));
  return specs.find((_, index) => taken[index]);
}

/** Whether a process accepts connections at this address. */
export function isListening({
  host,
  port,
}: Pick<LocalNodeSpec, 'host' | 'port'>): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(port, host, () => {
      socket.destroy();
      resolve(true);
    });
    socket.once('error', () => resolve(false));
  });
}

function isPortTaken({ host, port }: LocalNodeSpec): Promise<boolean> {
  return new Promise((resolve, reject) => {
    const server = createServer();
    server.once('error', (error: NodeJS.ErrnoException) => {
      if (error.code === 'EADDRINUSE') resolve(true);
      else reject(new Problem(`Cannot listen on port ${port} of ${host}: ${error.message}.`));
    });
    server.listen(port, host, () => server.close(() => resolve(false)));
  });
}

function waitForExit(identity: ProcessIdentity, timeoutMs: number): Promise<boolean> {
  const isGone = () => hasExited(identity, inspectProcess(identity.pid));
  return pollUntil(timeoutMs, POLL_INTERVAL_MS, isGone);
}

/** Rotates the log if it is too large, and returns the offset at which new lines will start. */
function prepareLog(file: string): number {
  const bytes = statSync(file, { throwIfNoEntry: false })?.size ?? 0;
  if (bytes <= MAX_LOG_BYTES) return bytes;
  renameSync(file, `${file}.1`);
  return 0;
}
