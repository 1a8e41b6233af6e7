// The web console's Consistency view. It runs the staleness probe, and shows the latency and the
// share of stale reads for each pair of write and read consistency levels.

import { useState } from 'preact/hooks';
import { formatItems } from '../../output/format.js';
import type { Latency, LevelPair } from '../../admin/view-types.js';
import type { ViewProps } from './router.js';
import { useAction, useLiveQuery } from './calls.js';
import { displayCount, displayMs, NONE, displayTime } from './format.js';
import {
  QueryResult,
  EmptyState,
  Card,
  Dropdown,
  FailureNotice,
  StatusBadge,
  ResultTable,
  FailureState,
  type TableColumn,
} from './components.js';

const RUNNING_POLL_MS = 400;
const IDLE_POLL_MS = 1_000;
const DURATIONS = ['5 s', '10 s', '30 s', '60 s'];
const NO_NODE_FAILURE = {
  code: 'UNAVAILABLE',
  message: 'the probe needs a reachable node',
  advice: '',
};
/** The column titles for the delays between a write and the read that checks it. */
const DELAY_TITLES = ['Stale at 0 ms', '1 ms', '10 ms', '100 ms'];

/**
 * Each column is a title, a function that renders the cell, and optional CSS classes. `overlaps`
 * says that every read quorum includes a replica that acknowledged the write.
 */
const COLUMNS: readonly TableColumn<LevelPair>[] = [
  // Each write level is shown only in its first row, which reads at ONE. `ditto` hides the rest.
  ['Write', ({ write, read }) => <strong class={read === 'ONE' ? '' : 'ditto'}>{write}</strong>],
  ['Read', ({ read }) => read],
  [
    'Guarantee',
    ({ overlaps }) => (
      <StatusBadge tone={overlaps ? 'good' : 'idle'}>
        {overlaps ? 'never stale' : 'may be stale'}
      </StatusBadge>
    ),
  ],
  ['Write p50 / p99', ({ writeLatency }) => <LatencyCell {...writeLatency} />, 'figure'],
  ['Read p50 / p99', ({ readLatency }) => <LatencyCell {...readLatency} />, 'figure'],
  ...DELAY_TITLES.map((title, index): TableColumn<LevelPair> => [
    title,
    // `after` has the read counts for each delay, in the order of `DELAY_TITLES`.
    ({ after }) => <StaleReadsCell {...after[index]} />,
    'figure',
  ]),
  ['Reads', ({ readLatency }) => displayCount(readLatency.count), 'figure muted'],
  ['Failed', ({ errors }) => <ErrorsCell errors={errors} />, 'figure'],
];

export function ConsistencyView({ cluster }: ViewProps) {
  const live = useLiveQuery(
    'probe',
    {},
    { everyMs: ({ isRunning }) => (isRunning ? RUNNING_POLL_MS : IDLE_POLL_MS) },
  );
  const { act, isBusy, failure: actionFailure } = useAction();
  const [duration, setDuration] = useState('10 s');
  const isRunning = live.data?.isRunning === true;
  const seconds = Number.parseInt(duration, 10);
  const toggleProbe = () =>
    void (isRunning ? act('stopProbe', {}) : act('startProbe', { seconds }));
  const isReachable = cluster.nodes.some(({ isResponding }) => isResponding);
  // The slice drops the milliseconds.
  const measuredAt =
    live.data?.run && `Measured at ${displayTime(live.data.startedAtMs).slice(0, -4)}`;
  return (
    <>
      <div class="headline">
        <div>
          <h1>How often does a read miss the last write?</h1>
          <p>A probe writes and reads 16 keys of its own, through replicas chosen at random.</p>
        </div>
        {!cluster.readOnly && (
          <div class="row">
            <Dropdown
              label="Duration"
              value={duration}
              options={DURATIONS}
              onChange={setDuration}
            />
            <button
              class="primary"
              disabled={!isReachable && !isRunning}
              aria-busy={isBusy}
              onClick={toggleProbe}
            >
              {isRunning ? 'Stop' : 'Measure'}
            </button>
          </div>
        )}
      </div>
      <FailureNotice failure={actionFailure} />
      <Card
        title="Results by level"
        class="flush pairs"
        note={isRunning || live.data?.failure ? undefined : measuredAt}
        actions={isRunning && <progress aria-label="Measuring" value={live.data?.progress} />}
      >
        <QueryResult live={live}>
          {({ run, failure }) => {
            if (failure) return <FailureState failure={failure} />;
            if (!isReachable && !run) return <FailureState failure={NO_NODE_FAILURE} />;
            if (run === undefined) return <NotMeasured cluster={cluster} />;
            const leftoverWarning = `${formatItems(run.keysLeft, 'key')} could not be deleted, and will expire.`;
            return (
              <ResultTable
                columns={COLUMNS}
                rows={run.pairs}
                warnings={run.keysLeft ? [leftoverWarning] : []}
              />
            );
          }}
        </QueryResult>
      </Card>
      <p class="muted">
        A read is never stale if its quorum must include a replica that acknowledged the write. For
        the other pairs, 0 % means only that no read was stale in this run. In a terminal:{' '}
        <span class="mono">kvctl bench --staleness</span>
      </p>
    </>
  );
}

function NotMeasured({ cluster }: Pick<ViewProps, 'cluster'>) {
  if (cluster.readOnly) {
    return (
      <EmptyState title="This console is read-only">
        The probe must write keys. Start the console without --read-only to run it.
      </EmptyState>
    );
  }
  return (
    <EmptyState title="Nothing measured yet">
      Press Measure to compare the latency and stale reads of each level on this cluster.
      {cluster.local && '\nThen cut a node off in the Cluster view and measure again.'}
    </EmptyState>
  );
}

function LatencyCell({ count: samples, p50Ms, p99Ms }: Latency) {
  if (samples === 0) return <>{NONE}</>;
  return (
    <>
      {displayMs(p50Ms).replace(' ms', '')} <span class="muted">/ {displayMs(p99Ms)}</span>
    </>
  );
}

/** Shows the percentage of reads that were stale. */
function StaleReadsCell({ reads = 0, stale = 0 }: { reads?: number; stale?: number }) {
  if (reads === 0) return <span class="muted">{NONE}</span>;
  const percent = (100 * stale) / reads;
  return (
    <span
      class={stale > 0 ? 'share' : 'muted'}
      style={{ '--share': `${percent}%` }}
      title={`${stale} of ${reads} reads`}
    >
      {stale > 0 ? percent.toFixed(1) : 0} %
    </span>
  );
}

function ErrorsCell({ errors }: Pick<LevelPair, 'errors'>) {
  const countsByCode = Object.entries(errors);
  if (countsByCode.length === 0) return <span class="muted">0</span>;
  return (
    <span
      class="failed"
      title={countsByCode.map(([code, times]) => `${times} × ${code}`).join(', ')}
    >
      {displayCount(countsByCode.reduce((total, [, times]) => total + times, 0))}
    </span>
  );
}
