// The setup that `kvctl backup` and `kvctl restore` share: a connection to the cluster, handling of
// Ctrl-C, and the `--give-up` option.

import type { Connection } from '../../../src/client/connection/connection.js';
import type { Kv } from '../../../src/index.js';
import { withKv } from '../../options/connection.js';
import { usageError } from '../../output/failure.js';
import { interruptedError, listenForInterrupt } from '../../process/interruption.js';
import { durationOption, type Settings } from '../../options/settings.js';

export interface BackupContext {
  readonly kv: Kv<Uint8Array>;
  readonly connection: Connection;
  /** Aborts at the first SIGINT or SIGTERM. A second signal terminates the process. */
  readonly signal: AbortSignal;
  /**
   * The connection's monotonic clock, wall clock and timer. `pause` rejects when `signal` aborts.
   */
  readonly time: { nowMs(): number; wallMs(): number; pause(ms: number): Promise<void> };
}

export const giveUpOption = () =>
  durationOption(
    '--give-up',
    'stop retrying after the cluster has been failing for this long',
    '2m',
  );

/** Connects to the cluster, runs a backup or restore through `use`, and disconnects. */
export async function withBackupContext(
  settings: Settings,
  use: (run: BackupContext) => Promise<void>,
): Promise<void> {
  if ((settings.consistency ?? 'QUORUM') !== 'QUORUM') {
    throw usageError('--consistency: backups and restores always use QUORUM');
  }
  const { connectionOf } = await import('../../../src/client/connect-through.js');
  await withKv(settings, async (kv) => {
    using stopped = listenForInterrupt('once', (name) =>
      interruptedError(`${name}: stopped`, 'Run the same command again to finish.'),
    );
    const { signal } = stopped;
    // The SDK's internal connection behind `kv`, which provides the clocks and timers.
    const connection = connectionOf(kv);
    const time: BackupContext['time'] = {
      nowMs: () => connection.nowMs(),
      wallMs: () => connection.wallMs(),
      pause: (ms) => connection.pause(ms, signal).then(() => signal.throwIfAborted()),
    };
    await use({ kv, connection, signal, time });
  });
}
