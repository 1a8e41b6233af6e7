import type { Connection } from '../../src/client/connection.js';
import type { Kv } from '../../src/index.js';
import { withKv } from '../connection.js';
import { usageError } from '../failure.js';
import { interrupted, interruption } from '../process/interruption.js';
import { durationOption, type Settings } from '../settings.js';

export interface LongRun {
  readonly kv: Kv<Uint8Array>;
  readonly connection: Connection;
  /** Fires at the first SIGINT or SIGTERM. A second one ends the process. */
  readonly signal: AbortSignal;
}

export const giveUpOption = () =>
  durationOption('--give-up', 'stop if the cluster keeps failing for this long', '2m');

/** Connects, and runs a backup or a restore. */
export async function withLongRun(
  settings: Settings,
  use: (run: LongRun) => Promise<void>,
): Promise<void> {
  if ((settings.consistency ?? 'QUORUM') !== 'QUORUM') {
    throw usageError('--consistency: backups and restores always use QUORUM');
  }
  const { connectionOf } = await import('../../src/client/connect-through.js');
  await withKv(settings, async (kv) => {
    using stopped = interruption('once', (name) =>
      interrupted(`${name}: stopped`, 'Run the same command again to finish.'),
    );
    await use({ kv, connection: connectionOf(kv), signal: stopped.signal });
  });
}
