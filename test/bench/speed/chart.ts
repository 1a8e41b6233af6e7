// Charts as SVG. Each has a background of its own, because a page may be dark in a browser that
// prefers light, or the other way round.

const WIDTH = 760;
const TOP = 48;
/** Okabe and Ito's colors, which color-blind readers can tell apart. */
const COLORS = ['#0a84c8', '#d55e00', '#009e73', '#cc79a7', '#e69f00', '#56b4e9', '#8c8c8c'];
const STYLE = `
svg { font: 13px system-ui, sans-serif; --paper: #fff; --ink: #1f2328; --faint: #59636e; --grid: #d8dee4 }
@media (prefers-color-scheme: dark) { svg { --paper: #0d1117; --ink: #e6edf3; --faint: #9198a1; --grid: #30363d } }
text { fill: var(--ink); dominant-baseline: central }
line { stroke: var(--grid) }
.paper { fill: var(--paper) }
.title { font-size: 15px; font-weight: 600 }
.faint { fill: var(--faint) }
.axis { stroke: var(--faint) }
.mark { stroke: var(--faint); stroke-dasharray: 3 4 }
`;

export interface Bar {
  readonly label: string;
  readonly note: string;
  readonly ratio: number;
}

export interface Series {
  readonly label: string;
  /** Neither coordinate is negative. */
  readonly points: readonly (readonly [x: number, y: number])[];
}

interface Panel {
  /** Of the y axis. */
  readonly label: string;
  readonly series: readonly Series[];
}

/** Bars that begin at 1, on a logarithmic scale, so the ratios 1/2 and 2 are equally long. */
export function ratioChart(title: string, bars: readonly Bar[]): string {
  const [left, right, step] = [400, WIDTH - 50, 24];
  const powers = bars.map(({ ratio }) => Math.log2(Math.max(ratio, 1 / 64)));
  const [least, most] = [Math.floor(Math.min(-1, ...powers)), Math.ceil(Math.max(1, ...powers))];
  const x = (power: number) => left + ((power - least) / (most - least)) * (right - left);
  const bottom = TOP + bars.length * step;
  const grid = steps(least, most, 1).flatMap((power) => [
    line(x(power), TOP, x(power), bottom, power === 0 ? 'axis' : ''),
    text(
      x(power),
      bottom + 14,
      power < 0 ? `1/${2 ** -power}` : `${2 ** power}`,
      'middle',
      'faint',
    ),
  ]);
  const marks = bars.flatMap(({ label, note, ratio }, at) => {
    const [y, end, isFaster] = [TOP + (at + 0.5) * step, x(powers[at] ?? 0), ratio >= 1];
    return [
      text(16, y, label, 'start'),
      text(left - 44, y, note, 'end', 'faint'),
      stroke(`${point(x(0), y)} ${point(end, y)}`, isFaster ? 0 : 1, 14),
      text(
        end + (isFaster ? 6 : -6),
        y,
        ratio.toFixed(ratio < 2 ? 2 : 1),
        isFaster ? 'start' : 'end',
      ),
    ];
  });
  return svg(title, bottom + 34, [...grid, ...marks]);
}

/**
 * Panels above each other, with a common x axis and a vertical line at each of `marks`. All axes
 * begin at 0. Lines are dashed once the colors have run out.
 */
export function lineChart(
  title: string,
  xLabel: string,
  panels: readonly Panel[],
  marks: readonly number[] = [],
): string {
  const [left, right, gap] = [70, WIDTH - 190, 64];
  const height = panels.length === 1 ? 268 : 140;
  const pointsOf = ({ series }: Panel) => series.flatMap(({ points }) => points);
  const xs = ticks(panels.flatMap(pointsOf).map(([x]) => x));
  const x = (value: number) => left + (value / Math.max(...xs)) * (right - left);
  const topOf = (index: number) => TOP + 24 + index * (height + gap);
  const parts = panels.flatMap((panel, index) => {
    const [top, bottom] = [topOf(index), topOf(index) + height];
    const ys = ticks(pointsOf(panel).map(([, y]) => y));
    const y = (value: number) => bottom - (value / Math.max(...ys)) * height;
    return [
      text(16, top - 24, panel.label, 'start', 'faint'),
      ...xs.map((value) => text(x(value), bottom + 14, value.toLocaleString('en-US'), 'middle')),
      ...ys.flatMap((value) => [
        line(left, y(value), right, y(value), value === 0 ? 'axis' : ''),
        text(left - 8, y(value), value.toLocaleString('en-US'), 'end'),
      ]),
      ...marks.map((value) => line(x(value), top, x(value), bottom, 'mark')),
      ...panel.series.flatMap((each, at) => [
        stroke(each.points.map(([px, py]) => point(x(px), y(py))).join(' '), at, 2),
        stroke(`${point(right + 20, top + at * 22)} ${point(right + 44, top + at * 22)}`, at, 2),
        text(right + 52, top + at * 22, each.label, 'start'),
      ]),
    ];
  });
  const end = topOf(panels.length) - gap;
  return svg(title, end + 52, [
    ...parts,
    text((left + right) / 2, end + 36, xLabel, 'middle', 'faint'),
  ]);
}

/** Round numbers from 0 up to the greatest value, or just beyond. */
function ticks(values: readonly number[]): number[] {
  const most = Math.max(...values, 0) || 1;
  const unit = 10 ** Math.floor(Math.log10(most / 6));
  const step = unit * ([1, 2, 5].find((times) => times * unit >= most / 6) ?? 10);
  return steps(0, Math.ceil(most / step), step);
}

function steps(from: number, to: number, size: number): number[] {
  return Array.from({ length: to - from + 1 }, (_, at) => (from + at) * size);
}

function svg(title: string, height: number, parts: readonly string[]): string {
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" width="${WIDTH}" height="${height}" viewBox="0 0 ${WIDTH} ${height}" role="img">`,
    `<title>${escaped(title)}</title><style>${STYLE}</style>`,
    '<rect class="paper" width="100%" height="100%" rx="6"/>',
    text(16, 22, title, 'start', 'title'),
    ...parts,
    '</svg>\n',
  ].join('\n');
}

function point(x: number, y: number): string {
  return `${x.toFixed(1)},${y.toFixed(1)}`;
}

function stroke(points: string, color: number, width: number): string {
  const dashes = color < COLORS.length ? '' : ' stroke-dasharray="5 4"';
  return `<polyline points="${points}" fill="none" stroke="${COLORS[color % COLORS.length]}" stroke-width="${width}"${dashes}/>`;
}

function line(x1: number, y1: number, x2: number, y2: number, kind: string): string {
  return `<line class="${kind}" x1="${x1.toFixed(1)}" y1="${y1.toFixed(1)}" x2="${x2.toFixed(1)}" y2="${y2.toFixed(1)}"/>`;
}

function text(x: number, y: number, words: string, anchor: string, kind = ''): string {
  return `<text class="${kind}" x="${x.toFixed(1)}" y="${y.toFixed(1)}" text-anchor="${anchor}">${escaped(words)}</text>`;
}

function escaped(words: string): string {
  return words.replaceAll('&', '&amp;').replaceAll('<', '&lt;');
}
