// Formats metrics in the Prometheus text exposition format, for the `/metrics` endpoints.

import { BUCKETS_MS, sum } from '../../src/observe/histogram.js';
import type { Durations } from '../../src/wire/messages/reports.js';

/** Content type of the text format of Prometheus, version 0.0.4. */
export const PROMETHEUS_CONTENT_TYPE = 'text/plain; version=0.0.4; charset=utf-8';

export interface MetricSample {
  readonly labels?: Readonly<Record<string, string>>;
  /** Any number. The format accepts `Infinity` and `NaN` as JavaScript prints them. */
  readonly value: number;
  /** Appended to the name of the metric. Histograms use `_bucket`, `_sum` and `_count`. */
  readonly suffix?: string;
}

export interface Metric {
  readonly name: string;
  readonly help: string;
  readonly type: 'counter' | 'gauge' | 'histogram';
  readonly samples: readonly MetricSample[];
}

/** Creates a counter if the name ends with `_total`, and otherwise a gauge. */
export function metric(name: string, help: string, value: number | MetricSample[]): Metric {
  const type = name.endsWith('_total') ? 'counter' : 'gauge';
  return { name, help, type, samples: typeof value === 'number' ? [{ value }] : value };
}

export function histogram(name: string, help: string, samples: MetricSample[]): Metric {
  return { name, help, type: 'histogram', samples };
}

const BUCKET_BOUNDS_SECONDS = [...BUCKETS_MS.map((ms) => String(ms / 1_000)), '+Inf'];

/** Converts per-bucket counts to the cumulative samples of a Prometheus histogram. */
export function toHistogramSamples(
  { counts, sumMs }: Durations,
  labels: Record<string, string> = {},
): MetricSample[] {
  return [
    ...BUCKET_BOUNDS_SECONDS.map((le, index) => ({
      suffix: '_bucket',
      labels: { ...labels, le },
      value: sum(counts.slice(0, index + 1)),
    })),
    { suffix: '_sum', labels, value: sumMs / 1_000 },
    { suffix: '_count', labels, value: sum(counts) },
  ];
}

/** Formats metrics. Every sample gets the `common` labels. Metrics without samples are left out. */
export function formatPrometheusText(
  metrics: readonly Metric[],
  common: Readonly<Record<string, string>>,
): string {
  return metrics
    .filter(({ samples }) => samples.length > 0)
    .map(({ name, help, type, samples }) =>
      [
        `# HELP ${name} ${escapeText(help)}\n`,
        `# TYPE ${name} ${type}\n`,
        ...samples.map(({ suffix = '', labels, value }) => {
          const text = formatLabels({ ...labels, ...common });
          return `${name}${suffix}${text} ${value}\n`;
        }),
      ].join(''),
    )
    .join('\n');
}

function formatLabels(labels: Readonly<Record<string, string>>): string {
  const pairs = Object.entries(labels).map(
    ([name, value]) => `${name}="${escapeText(value).replaceAll('"', '\\"')}"`,
  );
  return pairs.length === 0 ? '' : `{${pairs.join(',')}}`;
}

function escapeText(text: string): string {
  return text.replaceAll('\\', '\\\\').replaceAll('\n', '\\n');
}
