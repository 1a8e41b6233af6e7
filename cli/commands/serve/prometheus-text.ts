// Formats metrics in the Prometheus text exposition format, for a node's `/metrics` endpoint.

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
