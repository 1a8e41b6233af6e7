import { setTimeout as sleep } from 'node:timers/promises';
import { Latencies, type LatencySummary } from '../../../cli/admin/latencies.js';
import { restartRolling } from '../../../cluster/lifecycle.js';
import * as today from '../../../src/index.js';
import { kvctlOf } from '../../released/checkout.js';
import { loadModule } from '../../released/releases.js';
import { createStream } from '../../sim/world/seed.js';
import { kvctlOk } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { chaos, type ChaosResult, type ChaosOptions, type Scenario } from './chaos.js';
import { startLocalCluster } from './local-cluster.js';
import { Bank } from './bank.js';
import { SteadyLoad } from './steady-load.js';
import { runClosedLoop } from '../../../cli/commands/bench/load.js';

export interface UpgradeOptions extends ChaosOptions {
  /** The folder in which the earlier release is built. */
  readonly checkout: string;
  /** Operations per second of the steady load. */
  readonly perSecond: number;
}

export interface UpgradeResult extends ChaosResult {
  /**
   * The latencies of the steady load before the first restart, and from then until finalization.
   */
  readonly quiet: LatencySummary;
  readonly upgrading: LatencySummary;
}

/**
 * Starts a cluster of an earlier release under load. Upgrades two nodes, downgrades the first of
 * them, upgrades the rest, and finalizes. Each mixture of releases serves for `gapMs`.
 */
export async function upgrade(
  chaosOptions: UpgradeOptions,
  signal: AbortSignal,
  tell: (line: string) => void,
): Promise<UpgradeResult> {
  const { checkout, gapMs } = chaosOptions;
  const earlier = await loadModule<typeof today>(checkout, 'src/index.js');
  const [quiet, upgrading] = [new Latencies(), new Latencies()];
  const pause = () => sleep(gapMs, undefined, { signal });

  await using cluster = await startLocalCluster(chaosOptions, kvctlOf(checkout));
  const { at, ids, endpoints } = cluster;
  const scenario: Scenario = async (problem) => {
    await using oldSdk = await earlier.connect({ endpoints });
    await using newSdk = await today.connect({ endpoints });
    const load = new SteadyLoad([oldSdk, newSdk], problem);
    // New nodes are several times slower until their code is compiled.
    const warmUp = async () => {
      await oldSdk.put('warm/old', '');
      await newSdk.put('warm/new', '');
      await Promise.all([oldSdk.get('warm/new'), newSdk.get('warm/old')]);
    };
    await runClosedLoop(warmUp, 64, { operations: chaosOptions.perSecond, durationMs: Infinity });
    const over = new AbortController();
    const running = load.run(chaosOptions.perSecond, over.signal);
    const bank = await Bank.open(endpoints, problem, earlier);
    const banking = bank.run(chaosOptions.seed, () => !over.signal.aborted);
    try {
      await pause();
      load.latencies = quiet;
      await pause();
      load.latencies = upgrading;
      const [a = '', b = '', c = ''] = createStream(chaosOptions.seed, 'upgrade').shuffled(ids);
      const steps = [
        [a, ROOT],
        [b, ROOT],
        [a, checkout],
        [c, ROOT],
        [a, ROOT],
      ] as const;
      for (const [id, release] of steps) {
        tell(`${id} ${release === ROOT ? 'is upgraded' : 'goes back'}`);
        await restartRolling({ ...at, kvctl: kvctlOf(release) }, [id], 0);
        await pause();
      }
      tell((await kvctlOk(['cluster', 'finalize', '--endpoints', endpoints.join(',')])).trim());
      await pause();
    } finally {
      over.abort();
      await Promise.all([running, banking]);
      try {
        await bank.judge(tell);
      } finally {
        await bank.close();
      }
    }
  };

  const result = await chaos({ ...chaosOptions, scenario }, cluster, signal, tell);
  return { ...result, quiet: quiet.summary(), upgrading: upgrading.summary() };
}
