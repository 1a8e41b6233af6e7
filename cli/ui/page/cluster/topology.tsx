// Draws the nodes and the network links between them in the web console's Cluster view.

import type { CellRow } from '../../../admin/view-types.js';
import type { NodeRow } from '../../api.js';
import { replaceParams } from '../router.js';
import { displayMs, displayOffset } from '../format.js';
import { StatusIcon, StatusBadge } from '../components.js';
import { nodeHealth } from './health.js';

/**
 * A cluster with more nodes, or with cells (groups of members that hold the same partitions), is
 * shown as a list instead of a ring. The list shows only the links of the selected node.
 */
const MAX_RING_NODES = 6;

interface Props {
  readonly nodes: readonly NodeRow[];
  readonly cells: readonly CellRow[];
  readonly selected: NodeRow | undefined;
}

/** A node and its position, in percent of the drawing's width and height. */
type PlacedNode = { readonly node: NodeRow; readonly x: number; readonly y: number };

export function Topology(props: Props) {
  const isListed = props.nodes.length > MAX_RING_NODES || props.cells.length > 0;
  return isListed ? <NodeList {...props} /> : <Ring {...props} />;
}

const takesCalls = ({ isResponding, state }: NodeRow) =>
  isResponding && !['waiting', 'refilling'].includes(state);

/** Describes the link between two nodes. It is `gone` if either node cannot take calls. */
function describeLink(a: NodeRow, b: NodeRow): { state: 'up' | 'cut' | 'gone'; label: string } {
  if (!takesCalls(a) || !takesCalls(b)) return { state: 'gone', label: '' };
  // `links` has the round-trip time to each member that a node can reach.
  const [outboundMs, inboundMs] = [a.links[b.id], b.links[a.id]];
  if (outboundMs === undefined && inboundMs === undefined)
    return { state: 'cut', label: '✕ no link' };
  if (outboundMs === undefined || inboundMs === undefined)
    return { state: 'cut', label: '✕ one way' };
  return { state: 'up', label: displayMs((outboundMs + inboundMs) / 2) };
}

const lineEndpoints = (a: PlacedNode, b: PlacedNode) => ({
  x1: `${a.x}%`,
  y1: `${a.y}%`,
  x2: `${b.x}%`,
  y2: `${b.y}%`,
});

/** Draws the nodes on a ring. Nodes of one zone are adjacent, and a band joins them. */
function Ring({ nodes, selected }: Props) {
  const placed = layOutRing(nodes.toSorted((a, b) => a.zone.localeCompare(b.zone)));
  const pairs = placed.flatMap((a, index) => placed.slice(index + 1).map((b) => ({ a, b })));
  const links = pairs.map(({ a, b }) => ({ a, b, ...describeLink(a.node, b.node) }));
  // With more than three nodes, only the links of the selected node get a label.
  const labelled = links.filter(
    ({ a, b, label }) => label && (nodes.length <= 3 || a.node === selected || b.node === selected),
  );
  return (
    <div class="ring">
      <svg aria-hidden="true">
        {pairs.map(
          ({ a, b }) =>
            a.node.zone === b.node.zone && <line class="zone" {...lineEndpoints(a, b)} />,
        )}
        {links.map(({ a, b, state }) => (
          <line class={`link ${state}`} {...lineEndpoints(a, b)} />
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
        const { tone, label } = nodeHealth(node, nodes);
        return (
          <button
            key={node.id}
            class={`node ${tone}`}
            style={{ left: `${x}%`, top: `${y}%` }}
            aria-pressed={node === selected}
            title={node.reason}
            onClick={() => replaceParams({ node: node.id })}
          >
            <span class="row">
              <strong class="grow clipped">{node.id}</strong>
              <span class="muted clipped">{node.zone}</span>
            </span>
            <StatusBadge tone={tone}>{label}</StatusBadge>
            <span class="muted">clock {displayOffset(node.offsetMs)}</span>
          </button>
        );
      })}
    </div>
  );
}

/** Scales coordinates linearly to the range from `margin` to `100 - margin` percent. */
function scaleToPercent(coordinates: number[], margin: number): number[] {
  const [low, high] = [Math.min(...coordinates), Math.max(...coordinates)];
  // Coordinates that are all equal, apart from rounding, are centered.
  const share = (coordinate: number) =>
    high - low < 0.01 ? 0.5 : (coordinate - low) / (high - low);
  return coordinates.map((coordinate) => margin + (100 - 2 * margin) * share(coordinate));
}

/** Spaces the nodes evenly on a circle, and stretches the circle to fill the drawing. */
function layOutRing(nodes: readonly NodeRow[]): PlacedNode[] {
  // An odd number of nodes has one at the top. An even number is rotated by half a step, so that
  // two nodes share the top.
  const rotationSteps = nodes.length % 2 === 0 ? -0.5 : 0;
  const angles = nodes.map((_, index) => (2 * Math.PI * (index + rotationSteps)) / nodes.length);
  const project = (trig: (angle: number) => number) => angles.map((angle) => -trig(angle));
  // The margins leave room for the nodes' boxes. A larger ring uses more of the width.
  const xMarginPercent = nodes.length > 4 ? 13 : 21;
  const yMarginPercent = 16;
  const xs = scaleToPercent(project(Math.sin), xMarginPercent);
  const ys = scaleToPercent(project(Math.cos), yMarginPercent);
  return nodes.map((node, index) => ({ node, x: xs[index] ?? 0, y: ys[index] ?? 0 }));
}

interface Section {
  readonly label: string;
  readonly title: string;
  readonly members: readonly NodeRow[];
}

/** Groups the nodes by cell, and those that are in none by zone. */
function listSections(nodes: readonly NodeRow[], cells: readonly CellRow[]): Section[] {
  const others = nodes.filter(({ id }) => !cells.some(({ members }) => members.includes(id)));
  const zones = [...new Set(others.map(({ zone }) => zone))].sort();
  return [
    ...cells.map(({ name, members, serving, partitions }) => ({
      label: name,
      title: `${name} · ${partitions} partitions · ${serving} serving`,
      members: nodes.filter(({ id }) => members.includes(id)),
    })),
    ...zones.map((zone) => ({
      label: `Zone ${zone}`,
      title: cells.length > 0 ? `no cell · ${zone}` : zone,
      members: others.filter((node) => node.zone === zone),
    })),
  ];
}

function NodeList({ nodes, cells, selected }: Props) {
  const chip = (node: NodeRow) => {
    const { tone, label } = nodeHealth(node, nodes);
    const link = selected && node !== selected ? describeLink(selected, node).label : '';
    return (
      <button
        key={node.id}
        aria-pressed={node === selected}
        onClick={() => replaceParams({ node: node.id })}
      >
        <StatusIcon tone={tone} />
        <strong>{node.id}</strong>
        {cells.length > 0 && <span>{node.zone}</span>}
        <span class="muted">{tone === 'good' ? link : label}</span>
      </button>
    );
  };
  return (
    <div class="zones">
      <p class="muted">
        Round-trip times are from {selected?.id}. Select another node to see its links.
      </p>
      {listSections(nodes, cells).map(({ label, title, members }) => (
        <section key={label} aria-label={label}>
          <h3>{title}</h3>
          <div>{members.map(chip)}</div>
        </section>
      ))}
    </div>
  );
}
