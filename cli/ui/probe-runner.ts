import { StalenessProbe } from '../admin/staleness.js';
import { errorView } from '../output/failure.js';
import type { Failure, ProbeState } from './api.js';
import type { ClusterPoller } from './cluster-poller.js';

/** The prefix of the keys that the probe writes. */
const KEY_PREFIX = 'bench/';

/**
 * Runs the web console's staleness probe, which measures how often reads miss the latest write at
 * each consistency level. All pages share one run at a time, and the last result is kept.
 */
export class ProbeRunner {
  #probe: StalenessProbe | undefined;
  #runInProgress: Promise<void> | undefined;
  #failure: Failure | undefined;
  #startedAtMs = 0;

  constructor(private readonly poller: ClusterPoller) {}

  state(): ProbeState {
    return {
      run: this.#probe?.result(),
      isRunning: this.#runInProgress !== undefined,
      progress: this.#probe?.progress ?? 0,
      startedAtMs: this.#startedAtMs,
      failure: this.#failure,
    };
  }

  /** Starts a run unless one is in progress. Does not wait for it to finish. */
  async start(seconds: number): Promise<ProbeState> {
    const status = await this.poller.recentStatus();
    if (this.#runInProgress === undefined) {
      this.#probe = new StalenessProbe(this.poller.settings, status, KEY_PREFIX, seconds);
      this.#failure = undefined;
      this.#startedAtMs = Date.now();
      this.#runInProgress = this.#probe
        .run()
        .catch((error: unknown) => void (this.#failure = errorView(error)))
        .finally(() => (this.#runInProgress = undefined));
    }
    return this.state();
  }

  /** Stops the run, and resolves once the probe has deleted its keys. */
  async stop(): Promise<ProbeState> {
    this.#probe?.stop();
    await this.#runInProgress;
    return this.state();
  }
}
