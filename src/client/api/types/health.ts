// The public types of `kv.ping` and `kv.monitor`.

import type { KvError } from '../../../core/errors.js';
import type { ReadOptions } from './options.js';

/** Without `consistency`, the Kv's levels for both reads and writes are checked. */
export type PingOptions = Pick<ReadOptions, 'consistency' | 'zone' | 'timeoutMs' | 'signal'>;

export interface Pong {
  /** How long the ping took, including its retries. */
  readonly elapsedMs: number;
}

export interface MonitorOptions extends Omit<PingOptions, 'signal'> {
  /** Called when the first ping fails, and when one fails after a success. Default: none. */
  readonly onLost?: ((error: KvError) => unknown) | undefined;
  /** Called when a ping succeeds after `onLost`. Default: none. */
  readonly onRegained?: (() => unknown) | undefined;
  /** The pause between pings, 10 to 86,400,000. Default: 1,000. */
  readonly intervalMs?: number | undefined;
}

export interface Monitor {
  /** Stops the pings. No callback is called afterwards. Closing the connection does the same. */
  stop(): void;
}
