// Lays out the spans of a trace as a timeline, for `kvctl trace` and the web console.

import type { Span } from '../../src/wire/messages/reports.js';
import { formatMs } from '../output/format.js';
import { numberColumn, renderTable } from '../output/output.js';

const BAR_WIDTH = 40;
/** By default, internal spans shorter than this fraction of the trace are hidden. */
const MIN_VISIBLE_SHARE = 0.05;

interface PlacedSpan {
  readonly span: Span;
  readonly depth: number;
  /** The span's start, relative to the start of the trace. */
  readonly fromMs: number;
}

/**
 * Orders spans as a tree on one time axis, and returns the rows with the trace's total duration.
 * Node clocks differ, so a span whose parent is on another node is centered within that parent.
 */
export function placeSpans(spans: readonly Span[]): { rows: PlacedSpan[]; wholeMs: number } {
  const unplaced = new Set(spans.toSorted((a, b) => a.atMs - b.atMs));
  const ids = new Set(spans.map(({ spanId }) => spanId));
  const roots = [...unplaced].filter(({ parentId }) => !ids.has(parentId));
  const rows: PlacedSpan[] = [];
  const place = (span: Span, depth: number, fromMs: number): void => {
    unplaced.delete(span);
    rows.push({ span, depth, fromMs });
    for (const child of unplaced) {
      if (child.parentId !== span.spanId) continue;
      const offsetMs =
        child.node === span.node ? child.atMs - span.atMs : (span.tookMs - child.tookMs) / 2;
      place(child, depth + 1, fromMs + Math.max(offsetMs, 0));
    }
  };
  for (const root of roots) place(root, 0, root.atMs - (roots[0] as Span).atMs);
  const wholeMs = rows.reduce((max, { span, fromMs }) => Math.max(max, fromMs + span.tookMs), 0);
  return { rows, wholeMs };
}

/** Draws spans as a tree with bars. Unless `all` is set, short internal spans are left out. */
export function renderTrace(spans: readonly Span[], all: boolean): string {
  const { rows, wholeMs } = placeSpans(spans);
  // `|| 0` replaces the NaN that results from a trace of zero duration.
  const toBarWidth = (ms: number): number => Math.round((ms / wholeMs) * BAR_WIDTH) || 0;
  return renderTable<PlacedSpan>(
    [
      { title: 'SPAN', cell: ({ span, depth }) => '  '.repeat(depth) + formatSpanLabel(span) },
      { title: 'ON', cell: ({ span }) => span.node },
      numberColumn('TOOK', ({ span }) => formatMs(span.tookMs)),
      {
        title: '',
        cell: ({ span, fromMs }) =>
          ' '.repeat(toBarWidth(fromMs)) + ('█'.repeat(toBarWidth(span.tookMs)) || '▏'),
      },
      { title: '', cell: ({ span }) => span.error },
    ],
    rows.filter(
      ({ span }) => all || span.kind !== 'INTERNAL' || span.tookMs >= wholeMs * MIN_VISIBLE_SHARE,
    ),
  );
}

/**
 * Names a span by the peer that it calls, or else by its operation. `texts` holds the span's string
 * attributes.
 */
export function formatSpanLabel({ name, texts }: Span): string {
  const { 'server.address': host, 'server.port': port } = texts;
  const called = texts['quorate.peer'] ?? (host && `${host}:${port}`);
  // A name of the form `Service/Method` is shortened to `method`.
  const label = called ? `call ${called}` : (name.split('/')[1]?.toLowerCase() ?? name);
  const remark = texts['quorate.reason'] ?? texts['quorate.read.from'];
  return remark === undefined ? label : `${label} (${remark})`;
}
