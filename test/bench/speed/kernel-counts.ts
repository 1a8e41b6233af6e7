import { execFile } from 'node:child_process';
import { readdirSync, readFileSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { promisify } from 'node:util';

const run = promisify(execFile);

/** Ticks per second of the times in /proc: 100 on every Linux of today. */
const TICKS_PER_SECOND = 100;

/** Bytes that each of some processes has sent to the others. */
export type BytesSent = ReadonlyMap<number, number>;

interface Socket {
  readonly local: string;
  readonly remote: string;
  readonly pid: number;
  readonly sentBytes: number;
}

/**
 * Returns the bytes that the processes have sent to each other over their current TCP connections,
 * including HTTP/2 framing but not TCP headers. Undefined if `ss` of iproute2 is missing.
 */
export async function bytesSentAmong(pids: readonly number[]): Promise<BytesSent | undefined> {
  let text: string;
  try {
    const options = { maxBuffer: 16 * 1024 * 1024 };
    ({ stdout: text } = await run('ss', ['-tinpHO', 'state', 'established'], options));
  } catch {
    return undefined;
  }
  const sockets = text.split('\n').flatMap(socketOf);
  const among = new Map<string, Socket>();
  for (const socket of sockets) {
    // The key needs both ends, because all sockets of a server have the same local address.
    if (pids.includes(socket.pid)) among.set(`${socket.local} ${socket.remote}`, socket);
  }
  const sent = new Map(pids.map((pid) => [pid, 0]));
  for (const { pid, local, remote, sentBytes } of among.values()) {
    if (among.has(`${remote} ${local}`)) sent.set(pid, (sent.get(pid) ?? 0) + sentBytes);
  }
  return sent;
}

/** `0 0 127.0.0.1:4001 127.0.0.1:51234 users:(("node",pid=7,fd=23)) … bytes_acked:8398 …` */
function socketOf(line: string): Socket[] {
  const [, , local, remote] = line.trim().split(/\s+/);
  const pid = /pid=(\d+)/.exec(line)?.[1];
  if (local === undefined || remote === undefined || pid === undefined) return [];
  const sentBytes = Number(/bytes_acked:(\d+)/.exec(line)?.[1] ?? 0);
  return [{ local, remote, pid: Number(pid), sentBytes }];
}

/** Seconds of CPU that a process has used so far, user and system time. */
export async function cpuSecondsOf(pid: number): Promise<number> {
  const text = await readFile(`/proc/${pid}/stat`, 'utf8');
  // The name may contain brackets, so look for the last one. The third field follows it.
  const fields = text.slice(text.lastIndexOf(')') + 2).split(' ');
  return (Number(fields[11]) + Number(fields[12])) / TICKS_PER_SECOND;
}

/** Like {@link cpuSecondsOf}, but exact, in microseconds, and without threads that have ended. */
export function cpuMicrosOf(pid: number): number {
  const read = (thread: string) => readFileSync(`/proc/${pid}/task/${thread}/schedstat`, 'utf8');
  return readdirSync(`/proc/${pid}/task`).reduce(
    (total, thread) => total + Number.parseInt(read(thread)) / 1_000,
    0,
  );
}

/**
 * Counts the main thread's write calls. In a node these go to sockets, as other threads write to
 * disk.
 */
export async function mainThreadWritesOf(pid: number): Promise<number> {
  const text = await readFile(`/proc/${pid}/task/${pid}/io`, 'utf8');
  return Number(/^syscw: (\d+)$/m.exec(text)?.[1]);
}

/** RssAnon of /proc/PID/status. It leaves out mapped files, such as code. */
export async function anonBytesOf(pid: number): Promise<number> {
  const text = await readFile(`/proc/${pid}/status`, 'utf8');
  return Number(/^RssAnon:\s+(\d+) kB$/m.exec(text)?.[1] ?? 0) * 1_024;
}

/** Seconds of CPU that all processes of the machine have used so far. */
export async function busySeconds(): Promise<number> {
  const text = await readFile('/proc/stat', 'utf8');
  // user, nice, system, idle, iowait, irq, softirq: all but those in which nothing runs.
  const [user = 0, nice = 0, system = 0, , , irq = 0, softirq = 0] = text
    .slice(0, text.indexOf('\n'))
    .split(/\s+/)
    .slice(1)
    .map(Number);
  return (user + nice + system + irq + softirq) / TICKS_PER_SECOND;
}
