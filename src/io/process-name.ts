import { hostname } from 'node:os';

/** Tells an operator where to find this process. */
export function getProcessName(): string {
  return `${hostname()}:${process.pid}`;
}
