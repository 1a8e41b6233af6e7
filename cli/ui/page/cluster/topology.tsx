// Draws the nodes and the network links between them in the web console's Cluster view.

import type { NodeRow } from '../../api.js';
import { amend } from '../address.js';
import { ms, offset } from '../format.js';
import { Mark, Status } from '../parts.js';
import { nodeHealth } from './health.js';

/** Larger clusters are listed by zone instead, with the links of the selected node only. */
const MAX_DRAWN = 6;

interface Props {
  readonly nodes: readonly NodeRow[];
  readonly chosen: NodeRow | undefined;
}

/** A node and its position, in percent of the drawing's width and height. */
type Placed = { readonly node: NodeRow; readonly x: number; readonly y: number };

export function Topology(props: Props) {
  return props.nodes.length > MAX_DRAWN ? <ZoneList {...props} /> : <Ring {...props} />;
}

/** Describes the link between two nodes. It is `gone` if either node does not respond. */
function linkOf(a: NodeRow, b: NodeRow): { state: 'up' | 'cut' | 'gone'; label: string } {
  if (!a.answers || !b.answers) return { state: 'gone', label: '' };
  const [there, back] = [a.links[b.id], b.links[a.id]];
  if (there === undefined && back === undefined) return { state: 'cut', label: '✕ no link' };
  if (there === undefined || back === undefined) return { state: 'cut', label: '✕ one way' };
  return { state: 'up', label: ms((there + back) / 2) };
}

const ends = (a: Placed, b: Placed) => ({
  x1: `${a.x}%`,
  y1: `${a.y}%`,
  x2: `${b.x}%`,
  y2: `${b.y}%`,
});

/** Draws the nodes on a ring. Nodes of one zone are adjacent, and a band joins them. */
function Ring({ nodes, chosen }: Props) {
  const placed = onRing(nodes.toSorted((a, b) => a.zone.localeCompare(b.zone)));
  const pairs = placed.flatMap((a, at) => placed.slice(at + 1).map((b) => ({ a, b })));
  const links = pairs.map(({ a, b }) => ({ a, b, ...linkOf(a.node, b.node) }));
  const labelled = links.filter(
    ({ a, b, label }) => label && (nodes.length <= 3 || a.node === chosen || b.node === chosen),
  );
  return (
    <div class="ring">
      <svg aria-hidden="true">
        {pairs.map(
          ({ a, b }) => a.node.zone === b.node.zone && <line class="zone" {...ends(a, b)} />,
        )}
        {links.map(({ a, b, state }) => (
          <line class={`link ${state}`} {...ends(a, b)} />
        ))}
      </svg>
      {labelled.map(({ a, b, state, label }) => (
        <span
          class={`link-label ${state}`}
          title={`Round trip between ${a.node.id} and ${b.node.id}`}
          style={{ left: `${(a.x + b.x) / 2}%`, top: `${(a.y + b.y) / 2}%` }}
        >
          {label}
        </span>
      ))}
      {placed.map(({ node, x, y }) => {
        const { tone, word } = nodeHealth(node, nodes);
        return (
          <button
            key={node.id}
            class={`node ${tone}`}
            style={{ left: `${x}%`, top: `${y}%` }}
            aria-pressed={node === chosen}
            title={node.reason}
            onClick={() => amend({ node: node.id })}
          >
            <span class="row">
              <strong class="grow clipped">{node.id}</strong>
              <span class="muted clipped">{node.zone}</span>
            </span>
            <Status tone={tone}>{word}</Status>
            <span class="muted">clock {offset(node.offsetMs)}</span>
          </button>
        );
      })}
    </div>
  );
}

/** Scales coordinates linearly to the range from `margin` to `100 - margin` percent. */
function spread(all: number[], margin: number): number[] {
  const [low, high] = [Math.min(...all), Math.max(...all)];
  const share = (one: number) => (high - low < 0.01 ? 0.5 : (one - low) / (high - low));
  return all.map((one) => margin + (100 - 2 * margin) * share(one));
}

/** Spaces the nodes evenly on a circle, and stretches the circle to fill the drawing. */
function onRing(nodes: readonly NodeRow[]): Placed[] {
  const first = nodes.length % 2 === 0 ? -0.5 : 0;
  const angles = nodes.map((_, at) => (2 * Math.PI * (at + first)) / nodes.length);
  const along = (wave: (angle: number) => number) => angles.map((angle) => -wave(angle));
  const xs = spread(along(Math.sin), nodes.length > 4 ? 13 : 21);
  const ys = spread(along(Math.cos), 16);
  return nodes.map((node, at) => ({ node, x: xs[at] ?? 0, y: ys[at] ?? 0 }));
}

function ZoneList({ nodes, chosen }: Props) {
  const zones = [...new Set(nodes.map(({ zone }) => zone))].sort();
  const chip = (node: NodeRow) => {
    const { tone, word } = nodeHealth(node, nodes);
    const link = chosen && node !== chosen ? linkOf(chosen, node).label : '';
    return (
      <button key={node.id} aria-pressed={node === chosen} onClick={() => amend({ node: node.id })}>
        <Mark tone={tone} />
        <strong>{node.id}</strong>
        <span class="muted">{tone === 'good' ? link : word}</span>
      </button>
    );
  };
  return (
    <div class="zones">
      <p class="muted">Round trips are from {chosen?.id}. Choose another node to see its links.</p>
      {zones.map((zone) => (
        <section key={zone} aria-label={`Zone ${zone}`}>
          <h3>{zone}</h3>
          <div>{nodes.filter((node) => node.zone === zone).map(chip)}</div>
        </section>
      ))}
    </div>
  );
}
