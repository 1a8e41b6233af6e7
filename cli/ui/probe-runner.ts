import { StalenessProbe } from '../admin/staleness.js';
import { errorView } from '../output/failure.js';
import type { Failure, ProbeState } from './api.js';
import type { ClusterWatch } from './cluster-watch.js';

/** Runs one staleness probe at a time, for all pages, and keeps the last result. */
export class ProbeRunner {
  #probe: StalenessProbe | undefined;
  #running: Promise<void> | undefined;
  #failure: Failure | undefined;
  #startedAtMs = 0;

  constructor(private readonly watch: ClusterWatch) {}

  state(): ProbeState {
    return {
      run: this.#probe?.result(),
      isRunning: this.#running !== undefined,
      progress: this.#probe?.progress ?? 0,
      startedAtMs: this.#startedAtMs,
      failure: this.#failure,
    };
  }

  /** Joins the run in progress, if there is one. */
  async start(seconds: number): Promise<ProbeState> {
    const look = await this.watch.recent();
    if (this.#running === undefined) {
      this.#probe = new StalenessProbe(this.watch.settings, look, 'bench/', seconds);
      this.#failure = undefined;
      this.#startedAtMs = Date.now();
      this.#running = this.#probe
        .run()
        .catch((error: unknown) => void (this.#failure = errorView(error)))
        .finally(() => (this.#running = undefined));
    }
    return this.state();
  }

  /** Resolves when its keys are deleted. */
  async stop(): Promise<ProbeState> {
    this.#probe?.stop();
    await this.#running;
    return this.state();
  }
}
