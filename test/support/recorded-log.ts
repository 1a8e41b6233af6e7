import { silentLog, type Log, type LogFields } from '../../src/io/ports/log.js';

/** Creates a log that keeps its info and warning lines, as `event: message`. */
export function recordLog(): Log & { readonly lines: string[] } {
  const lines: string[] = [];
  const write = ({ event }: LogFields, message: string) => void lines.push(`${event}: ${message}`);
  return { ...silentLog, info: write, warn: write, lines };
}
