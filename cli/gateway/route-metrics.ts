// Counts and times the gateway's requests.

import { Histogram, sum } from '../../src/observe/histogram.js';
import {
  histogram,
  metric,
  toHistogramSamples,
  type Metric,
} from '../monitoring/prometheus-text.js';

/** A route's method and path pattern. Both are empty for a request that matches no route. */
export interface RouteLabels {
  readonly method: string;
  readonly path: string;
}

export class RouteMetrics {
  /**
   * The durations by identity, route and status. The maps are nested so that no request has to
   * build a string as a key.
   */
  readonly #durations = new Map<string, Map<RouteLabels, Map<number, Histogram>>>();

  observe(identity: string, route: RouteLabels, status: number, durationMs: number): void {
    let routes = this.#durations.get(identity);
    if (routes === undefined) this.#durations.set(identity, (routes = new Map()));
    let statuses = routes.get(route);
    if (statuses === undefined) routes.set(route, (statuses = new Map()));
    let durations = statuses.get(status);
    if (durations === undefined) statuses.set(status, (durations = new Histogram()));
    durations.observe(durationMs);
  }

  report(): Metric[] {
    const series = [...this.#durations].flatMap(([identity, routes]) =>
      [...routes].flatMap(([{ method, path }, statuses]) =>
        Array.from(statuses, ([status, durations]) => ({
          labels: { method, route: path, status: String(status), identity },
          durations: durations.report(),
        })),
      ),
    );
    return [
      metric(
        'requests_total',
        'Requests that have ended.',
        series.map(({ labels, durations }) => ({ labels, value: sum(durations.counts) })),
      ),
      histogram(
        'request_duration_seconds',
        "Time from a request's headers to its response, or to the end of a watch.",
        series.flatMap(({ labels, durations }) => toHistogramSamples(durations, labels)),
      ),
    ];
  }
}
