// The time series charts in the web console's Cluster view, drawn with uPlot.

import { useEffect, useRef, useState } from 'preact/hooks';
import uPlot from 'uplot';
import { EVERY_MS, type Sample } from '../../api.js';
import { count, ms, time } from '../format.js';

const HEIGHT = 56;
const MIN_SPAN_MS = 30_000;

const CHARTS = [
  { field: 'requests', title: 'Requests/s', format: count, tone: 'accent' },
  { field: 'errors', title: 'Errors/s', format: count, tone: 'bad' },
  { field: 'p99Ms', title: 'Latency p99', format: ms, tone: 'accent' },
  { field: 'hints', title: 'Hints owed', format: count, tone: 'warn' },
  { field: 'differing', title: 'Partitions differing', format: count, tone: 'warn' },
] as const;

export function Charts({ history }: { history: readonly Sample[] }) {
  // No samples are taken while the page is hidden. An empty sample breaks the line at such a gap.
  const samples = history.flatMap((sample, at): Partial<Sample>[] => {
    const lastMs = history[at - 1]?.atMs ?? sample.atMs;
    return sample.atMs - lastMs > 5 * EVERY_MS ? [{ atMs: lastMs + 1 }, sample] : [sample];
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
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const [pointedAt, setPointedAt] = useState<number>();
  const times = samples.map(({ atMs = 0 }) => atMs);
  const values = samples.map((sample) => sample[field] ?? null);
  useEffect(() => {
    const element = box.current as HTMLDivElement;
    const made = new uPlot(optionsFor(element, setPointedAt), [[], []], element);
    const resizes = new ResizeObserver(() =>
      made.setSize({ width: element.clientWidth, height: HEIGHT }),
    );
    resizes.observe(element);
    plot.current = made;
    return () => {
      resizes.disconnect();
      made.destroy();
    };
  }, []);
  useEffect(() => plot.current?.setData([times, values]), [samples]);
  const known = values.filter((value) => value !== null);
  const pointedMs = times[pointedAt ?? -1];
  const spanMs = Math.max((times.at(-1) ?? 0) - (times[0] ?? 0), MIN_SPAN_MS);
  return (
    <section class="card chart" aria-label={title}>
      <h2>{title}</h2>
      <p class="big">{format(values.at(pointedAt ?? -1))}</p>
      <div class={`plot ${tone}`} ref={box} aria-hidden="true" />
      <p class="row muted">
        <span class="grow">
          {pointedMs ? time(pointedMs).slice(0, -4) : `last ${Math.round(spanMs / 1_000)} s`}
        </span>
        {known.length > 0 && <span>peak {format(Math.max(...known))}</span>}
      </p>
    </section>
  );
}

function optionsFor(
  element: HTMLElement,
  onPoint: (at: number | undefined) => void,
): uPlot.Options {
  // The color is read on every draw, so that the charts follow a switch between light and dark.
  const colour = () => getComputedStyle(element).color;
  const fill = () => colour().replace('rgb(', 'rgba(').replace(')', ', 0.12)');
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
    series: [{}, { stroke: colour, fill, width: 1.5, points: { show: false } }],
    hooks: { setCursor: [({ cursor }) => onPoint(cursor.idx ?? undefined)] },
  };
}
