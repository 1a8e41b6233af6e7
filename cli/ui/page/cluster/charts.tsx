// The time series charts in the web console's Cluster view, drawn with uPlot.

import { useEffect, useRef, useState } from 'preact/hooks';
import uPlot from 'uplot';
import { POLL_INTERVAL_MS, type Sample } from '../../api.js';
import { displayCount, displayMs, displaySecond } from '../format.js';

const HEIGHT = 56;
/** The time axis covers at least this long, even if there are fewer samples. */
const MIN_SPAN_MS = 30_000;
/** Samples that are further apart than this are not joined by a line. */
const MAX_SAMPLE_GAP_MS = 5 * POLL_INTERVAL_MS;

const CHARTS = [
  { field: 'requests', title: 'Requests/s', format: displayCount, tone: 'accent' },
  { field: 'errors', title: 'Errors/s', format: displayCount, tone: 'bad' },
  { field: 'p99Ms', title: 'Latency p99', format: displayMs, tone: 'accent' },
  { field: 'hints', title: 'Pending hints', format: displayCount, tone: 'warn' },
  { field: 'differing', title: 'Partitions differing', format: displayCount, tone: 'warn' },
] as const;

export function Charts({ history }: { history: readonly Sample[] }) {
  // No samples are taken while the page is hidden. An empty sample breaks the line at such a gap.
  const samples = history.flatMap((sample, index): Partial<Sample>[] => {
    const lastMs = history[index - 1]?.atMs ?? sample.atMs;
    return sample.atMs - lastMs > MAX_SAMPLE_GAP_MS ? [{ atMs: lastMs + 1 }, sample] : [sample];
  });
  return (
    <div class="charts">
      {CHARTS.map((chart) => (
        <Chart key={chart.field} {...chart} samples={samples} />
      ))}
    </div>
  );
}

function Chart(props: (typeof CHARTS)[number] & { samples: readonly Partial<Sample>[] }) {
  const { field, title, format, tone, samples } = props;
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const [hoveredIndex, setHoveredIndex] = useState<number>();
  const times = samples.map(({ atMs = 0 }) => atMs);
  const values = samples.map((sample) => sample[field] ?? null);
  useEffect(() => {
    const element = container.current as HTMLDivElement;
    const chart = new uPlot(buildPlotOptions(element, setHoveredIndex), [[], []], element);
    const resizeObserver = new ResizeObserver(() =>
      chart.setSize({ width: element.clientWidth, height: HEIGHT }),
    );
    resizeObserver.observe(element);
    plot.current = chart;
    return () => {
      resizeObserver.disconnect();
      chart.destroy();
    };
  }, []);
  useEffect(() => plot.current?.setData([times, values]), [samples]);
  const knownValues = values.filter((value) => value !== null);
  // Without a hover, the index -1 yields no time here, and the latest value in `values.at` below.
  const hoveredMs = times[hoveredIndex ?? -1];
  const spanMs = Math.max((times.at(-1) ?? 0) - (times[0] ?? 0), MIN_SPAN_MS);
  return (
    <section class="card chart" aria-label={title}>
      <h2>{title}</h2>
      <p class="big">{format(values.at(hoveredIndex ?? -1))}</p>
      <div class={`plot ${tone}`} ref={container} aria-hidden="true" />
      <p class="row muted">
        <span class="grow">
          {hoveredMs ? displaySecond(hoveredMs) : `last ${Math.round(spanMs / 1_000)} s`}
        </span>
        {knownValues.length > 0 && <span>peak {format(Math.max(...knownValues))}</span>}
      </p>
    </section>
  );
}

function buildPlotOptions(
  element: HTMLElement,
  onHover: (index: number | undefined) => void,
): uPlot.Options {
  // The color is read on every draw, so that the charts follow a switch between light and dark.
  const color = () => getComputedStyle(element).color;
  // The line's color, at 12 % opacity.
  const fill = () => color().replace('rgb(', 'rgba(').replace(')', ', 0.12)');
  return {
    width: element.clientWidth,
    height: HEIGHT,
    padding: [3, 2, 1, 0],
    legend: { show: false },
    axes: [{ show: false }, { show: false }],
    cursor: { y: false, points: { show: false }, drag: { x: false }, sync: { key: 'time' } },
    scales: {
      x: {
        time: false,
        range: ({ data: [times] }) => {
          const [first = 0, last = 0] = [times[0], times[times.length - 1]];
          return [Math.min(first, last - MIN_SPAN_MS), last];
        },
      },
      y: { range: (_plot, _low, high) => [0, Math.max(high, 1)] },
    },
    series: [{}, { stroke: color, fill, width: 1.5, points: { show: false } }],
    hooks: { setCursor: [({ cursor }) => onHover(cursor.idx ?? undefined)] },
  };
}
