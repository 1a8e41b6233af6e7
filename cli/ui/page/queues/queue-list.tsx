// The queues that a search has found, with their counts.

import { useState } from 'preact/hooks';
import { JOB_STATES, type JobStateName } from '../../../operations/job-states.js';
import { formatDuration } from '../../../output/format.js';
import { POLL_INTERVAL_MS, type QueueCounts, type QueueRef } from '../../api.js';
import { stringToKeyText, toDisplayKey } from '../../key-text.js';
import { useLiveQuery } from '../calls.js';
import {
  Card,
  EmptyState,
  FailureNotice,
  handleSubmit,
  KeyInput,
  ManualResult,
  Pager,
  Table,
  type TableColumn,
} from '../components.js';
import { displayCount, displaySecond, NONE } from '../format.js';
import { buildUrl, replaceParams, type RouteParams } from '../router.js';

type Row = QueueRef & QueueCounts;

const linkTo = ({ namespace, queue }: QueueRef, state?: JobStateName) =>
  buildUrl('queues', {
    namespace: stringToKeyText(namespace),
    queue: stringToKeyText(queue),
    state,
  });

const COLUMNS: readonly TableColumn<Row>[] = [
  [
    'Queue',
    (row) => (
      <a href={linkTo(row)}>
        <bdi class="mono">{toDisplayKey(stringToKeyText(row.queue))}</bdi>
      </a>
    ),
    'long',
  ],
  [
    'Namespace',
    ({ namespace }) => <bdi class="mono">{toDisplayKey(stringToKeyText(namespace)) || NONE}</bdi>,
    'long',
  ],
  ...JOB_STATES.map((state): TableColumn<Row> => [
    state.charAt(0).toUpperCase() + state.slice(1),
    (row) => {
      if (row.stats === undefined) return row.failure ? NONE : '…';
      const count = row.stats[state];
      return count > 0 ? <a href={linkTo(row, state)}>{displayCount(count)}</a> : '0';
    },
    'figure',
  ]),
  [
    'Longest wait',
    ({ stats }) => (stats?.waiting ? formatDuration(stats.oldestAgeMs) : NONE),
    'figure',
  ],
  [
    'Longest run',
    ({ stats }) => {
      const job = stats?.longestRunning;
      if (job === undefined) return NONE;
      return (
        <>
          {formatDuration(job.runningMs)} on <bdi>{job.worker}</bdi>
        </>
      );
    },
    'long',
  ],
];

export function QueueList({ params, refreshes }: { params: RouteParams; refreshes: number }) {
  const { prefix = '', from = '' } = params;
  const live = useLiveQuery('queues', { prefix, from }, { isManual: true, fingerprint: refreshes });
  const next = live.failure || live.isLoading ? undefined : live.data?.next;
  return (
    <Card title="Queues" class="flush" actions={<PrefixForm key={prefix} prefix={prefix} />}>
      <ManualResult live={live} ifForbidden="Enter a prefix that you may read.">
        {({ queues }) =>
          queues.length > 0 ? (
            <CountsTable queues={queues} refreshes={refreshes} />
          ) : next === undefined ? (
            <EmptyState title="No queues here">A queue appears while it has jobs.</EmptyState>
          ) : (
            <EmptyState title="No queues among these keys">
              Press Next to search on, or enter a namespace as the prefix.
            </EmptyState>
          )
        }
      </ManualResult>
      <Pager key={prefix} from={from} next={next}>
        {next !== undefined && `Searched up to ${toDisplayKey(next)}`}
      </Pager>
    </Card>
  );
}

/** A search is expensive, so it starts on Enter and not with each character. */
function PrefixForm({ prefix }: { prefix: string }) {
  const [typed, setTyped] = useState(prefix);
  return (
    <form role="search" onSubmit={handleSubmit(() => replaceParams({ prefix: typed, from: '' }))}>
      <KeyInput aria-label="Prefix" placeholder="Prefix + Enter" name={typed} onKey={setTyped} />
    </form>
  );
}

export function CountsTable(props: { queues: readonly QueueRef[]; refreshes: number }) {
  const { queues, refreshes } = props;
  const live = useLiveQuery(
    'queueCounts',
    { queues: [...queues] },
    {
      isManual: true,
      fingerprint: refreshes,
      // These polls only collect the result of one count.
      everyMs: ({ counts }) => (counts.includes(null) ? POLL_INTERVAL_MS : undefined),
    },
  );
  const counts = live.isLoading ? undefined : live.data?.counts;
  const rows = queues.map((name, index): Row => ({ ...name, ...counts?.[index] }));
  return (
    <>
      <FailureNotice failure={live.failure ?? rows.find(({ failure }) => failure)?.failure} />
      <Table columns={COLUMNS} rows={rows} />
      <p class="muted caption">
        {counts && live.askedAtMs && !counts.includes(null)
          ? `Counted at ${displaySecond(live.askedAtMs)}`
          : !live.failure && 'Counting…'}
      </p>
    </>
  );
}
