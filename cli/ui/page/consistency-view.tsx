// The web console's Consistency view. It runs the staleness probe, and shows the latency and the
// share of stale reads for each pair of write and read consistency levels.

import { useState } from 'preact/hooks';
import { formatItems } from '../../output/format.js';
import type { Latency, LevelPair } from '../../admin/view-types.js';
import type { ViewProps } from './address.js';
import { useAct, useLive } from './calls.js';
import { count, ms, NONE, time } from './format.js';
import {
  Await,
  Blank,
  Card,
  Choice,
  FailureNotice,
  Status,
  Rows,
  Trouble,
  type TableColumn,
} from './parts.js';

const DURATIONS = ['5 s', '10 s', '30 s', '60 s'];
const NO_NODE = { code: 'UNAVAILABLE', message: 'the probe needs a node', advice: '' };
/** The column titles for the delays between a write and the read that checks it. */
const DELAYS = ['Stale at once', 'after 1 ms', '10 ms', '100 ms'];

const COLUMNS: readonly TableColumn<LevelPair>[] = [
  ['Write', ({ write, read }) => <strong class={read === 'ONE' ? '' : 'ditto'}>{write}</strong>],
  ['Read', ({ read }) => read],
  [
    'Promise',
    ({ overlaps }) => (
      <Status tone={overlaps ? 'good' : 'idle'}>{overlaps ? 'never stale' : 'may be stale'}</Status>
    ),
  ],
  ['Write p50 / p99', ({ writeLatency }) => <Took {...writeLatency} />, 'figure'],
  ['Read p50 / p99', ({ readLatency }) => <Took {...readLatency} />, 'figure'],
  ...DELAYS.map((title, at): TableColumn<LevelPair> => [
    title,
    ({ after }) => <Share {...after[at]} />,
    'figure',
  ]),
  ['Reads', ({ readLatency }) => count(readLatency.count), 'figure muted'],
  ['Failed', ({ errors }) => <Errors errors={errors} />, 'figure'],
];

export function ConsistencyView({ cluster }: ViewProps) {
  const live = useLive('probe', {}, { everyMs: ({ isRunning }) => (isRunning ? 400 : 1_000) });
  const { act, isBusy, failure: refusal } = useAct();
  const [duration, setDuration] = useState('10 s');
  const isRunning = live.data?.isRunning === true;
  const seconds = Number.parseInt(duration, 10);
  const press = () => void (isRunning ? act('stopProbe', {}) : act('startProbe', { seconds }));
  const isReachable = cluster.nodes.some(({ answers }) => answers);
  const measuredAt = live.data?.run && `Measured at ${time(live.data.startedAtMs).slice(0, -4)}`;
  return (
    <>
      <div class="headline">
        <div>
          <h1>How often does a read miss the last write?</h1>
          <p>A probe writes and reads 16 keys of its own, through replicas chosen at random.</p>
        </div>
        {!cluster.readOnly && (
          <div class="row">
            <Choice label="For" value={duration} options={DURATIONS} onChange={setDuration} />
            <button
              class="primary"
              disabled={!isReachable && !isRunning}
              aria-busy={isBusy}
              onClick={press}
            >
              {isRunning ? 'Stop' : 'Measure'}
            </button>
          </div>
        )}
      </div>
      <FailureNotice failure={refusal} />
      <Card
        title="Pairs of levels"
        class="flush pairs"
        note={isRunning || live.data?.failure ? undefined : measuredAt}
        aside={isRunning && <progress aria-label="Measuring" value={live.data?.progress} />}
      >
        <Await live={live}>
          {({ run, failure }) => {
            if (failure) return <Trouble failure={failure} />;
            if (!isReachable && !run) return <Trouble failure={NO_NODE} />;
            if (run === undefined) return <NotMeasured cluster={cluster} />;
            const left = `${formatItems(run.keysLeft, 'key')} could not be deleted, and will expire.`;
            return (
              <Rows columns={COLUMNS} rows={run.pairs} warnings={run.keysLeft ? [left] : []} />
            );
          }}
        </Await>
      </Card>
      <p class="muted">
        A read is never stale if it must meet a replica that has acknowledged the write. For the
        other pairs, 0 % says only that none was stale in this run. In a terminal:{' '}
        <span class="mono">kvctl bench --staleness</span>
      </p>
    </>
  );
}

function NotMeasured({ cluster }: Pick<ViewProps, 'cluster'>) {
  if (cluster.readOnly) {
    return (
      <Blank title="This console is read-only">
        The probe must write keys. Start the console without --read-only to run it.
      </Blank>
    );
  }
  return (
    <Blank title="Nothing measured yet">
      Press Measure to see what each level costs on this cluster, and what it buys.
      {cluster.local && '\nThen cut a node off in the view Cluster, and measure again.'}
    </Blank>
  );
}

function Took({ count: samples, p50Ms, p99Ms }: Latency) {
  if (samples === 0) return <>{NONE}</>;
  return (
    <>
      {ms(p50Ms).replace(' ms', '')} <span class="muted">/ {ms(p99Ms)}</span>
    </>
  );
}

/** Shows the percentage of reads that were stale. */
function Share({ reads = 0, stale = 0 }: { reads?: number; stale?: number }) {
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

function Errors({ errors }: Pick<LevelPair, 'errors'>) {
  const all = Object.entries(errors);
  if (all.length === 0) return <span class="muted">0</span>;
  return (
    <span class="failed" title={all.map(([code, times]) => `${times} × ${code}`).join(', ')}>
      {count(all.reduce((total, [, times]) => total + times, 0))}
    </span>
  );
}
