// Formats the fault-tolerance report for the terminal and the web console. The report gives the
// share of keys that are available at each consistency level: now, after losing a node, and after
// losing a zone.

import type { Tolerance } from '../../../src/core/cluster/fault-tolerance.js';
import { isLocal } from '../../../src/core/quorums/consistency.js';
import { joinNames } from '../../output/format.js';
import { renderWrappedTable } from '../../output/fitted-table.js';
import { numberColumn } from '../../output/output.js';
import type { ToleranceRow } from '../view-types.js';
import type { LiveTolerance } from './availability.js';

/** Formats a fraction as a percentage. Rounding never produces 0% or 100%, so those are exact. */
export function formatShare(share: number): string {
  const percent = Math.round(100 * share);
  const isPartial = share > 0 && share < 1;
  return `${isPartial ? Math.min(Math.max(percent, 1), 99) : percent} %`;
}

/**
 * Converts the report `after` to rows of text. The preview of a membership change also passes the
 * report from `before` the change, and a value that differs is then shown as `old -> new`. Zones
 * with equal values share a row.
 */
export function formatTolerance(
  after: readonly (Tolerance & Partial<LiveTolerance>)[],
  before = after,
): ToleranceRow[] {
  const rows = new Map<string, { cells: Omit<ToleranceRow, 'zones'>; zones: Set<string> }>();
  for (const { level, zone } of [...after, ...before]) {
    const [from, to] = [before, after].map((report) =>
      report.find((row) => row.level === level && row.zone === zone),
    );
    const format = (field: 'now' | 'afterNodeLoss' | 'afterZoneLoss'): string =>
      // A zone that is missing from one report has no nodes there, and so serves nothing.
      formatBeforeAfter(formatShare(from?.[field] ?? 0), formatShare(to?.[field] ?? 0));
    const cells = {
      level: level === 'QUORUM' ? 'QUORUM, LINEARIZABLE' : level,
      now: format('now'),
      exceptThrough: joinNames(to?.exceptThrough ?? []),
      afterNodeLoss: format('afterNodeLoss'),
      afterZoneLoss: format('afterZoneLoss'),
    };
    const key = JSON.stringify(cells);
    const zones = rows.get(key)?.zones ?? new Set();
    rows.set(key, { cells, zones: zones.add(isLocal(level) ? zone : 'any') });
  }
  return [...rows.values()].map(({ cells, zones }) => ({
    ...cells,
    zones: joinNames([...zones]),
  }));
}

export function formatBeforeAfter(before: string, after: string): string {
  return before === after ? after : `${before} -> ${after}`;
}

/** Renders the table. `baseline` is the title of the column that assumes no further failure. */
export function renderTolerance(rows: readonly ToleranceRow[], baseline: 'NOW' | 'ALL UP'): string {
  const exceptions = { title: 'EXCEPT THROUGH', cell: (row: ToleranceRow) => row.exceptThrough };
  const table = renderWrappedTable<ToleranceRow>(
    [
      { title: 'KEYS AVAILABLE AT', cell: ({ level }) => level },
      { title: 'FROM ZONE', cell: ({ zones }) => zones, items: ({ zones }) => [zones] },
      numberColumn(baseline, ({ now }) => now),
      ...(rows.some(exceptions.cell) ? [exceptions] : []),
      numberColumn('IF A NODE FAILS', ({ afterNodeLoss }) => afterNodeLoss),
      numberColumn('IF A ZONE FAILS', ({ afterZoneLoss }) => afterZoneLoss),
    ],
    rows,
  );
  return `${table}For LOCAL levels, IF A ZONE FAILS assumes that a remote zone fails, if there is one.\n`;
}
