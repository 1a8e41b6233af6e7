// One queue: its counts, and a page of its jobs in one state.

import { JOB_STATES, type JobStateName } from '../../../operations/job-states.js';
import type { JobRow, QueueRef } from '../../api.js';
import { useAction, useLiveQuery } from '../calls.js';
import {
  Card,
  EmptyState,
  FailureNotice,
  ManualResult,
  Pager,
  SegmentedControl,
  Table,
  type TableColumn,
} from '../components.js';
import { displayCount, displaySecond, NONE } from '../format.js';
import { buildUrl, replaceParams, type ViewProps } from '../router.js';
import { CountsTable } from './queue-list.js';

interface JobsProps extends ViewProps {
  readonly name: QueueRef;
  readonly refreshes: number;
  readonly onChange: () => void;
}

const TIME_TITLES = { waiting: 'Due since', delayed: 'Due', running: 'Since', dead: 'Failed' };

function listColumns(state: JobStateName): TableColumn<JobRow>[] {
  return [
    ['ID', ({ id }) => <bdi class="mono">{id}</bdi>, 'long'],
    [
      TIME_TITLES[state],
      ({ atMs, cron, timeZone }) => (
        <>
          {atMs === undefined ? NONE : displaySecond(atMs)}
          {cron && <div class="mono muted">{`${cron} ${timeZone}`}</div>}
        </>
      ),
    ],
    ['Attempts', ({ attempts }) => displayCount(attempts), 'figure'],
    state === 'running'
      ? ['Worker', ({ worker = NONE }) => <bdi>{worker}</bdi>, 'long']
      : ['Error', ({ error = NONE }) => <bdi>{error}</bdi>, 'long'],
    ['Data', ({ preview = NONE }) => <bdi class="mono">{preview}</bdi>, 'long'],
  ];
}

export function Jobs({ cluster, params, name, refreshes, onChange }: JobsProps) {
  const { from = '' } = params;
  const state = JOB_STATES.find((each) => each === params.state) ?? 'waiting';
  const live = useLiveQuery(
    'jobs',
    { ...name, state, after: from },
    { isManual: true, fingerprint: refreshes },
  );
  const { act, isBusy, failure, setFailure } = useAction();
  const retry = ({ id, preview }: JobRow) => (
    <button
      disabled={isBusy || preview === undefined}
      onClick={() => void act('retryJob', { ...name, id }).then(onChange)}
    >
      Retry
    </button>
  );
  const columns = listColumns(state);
  if (state === 'dead' && !cluster.readOnly) columns.push(['Action', retry]);
  const selectState = (to: JobStateName) => {
    setFailure(undefined);
    replaceParams({ state: to, from: '' });
  };
  return (
    <>
      <Card title="Queue" class="flush" actions={<a href={buildUrl('queues')}>All queues</a>}>
        <CountsTable queues={[name]} refreshes={refreshes} />
      </Card>
      <Card
        title="Jobs"
        class="flush"
        actions={
          <SegmentedControl
            label="State"
            value={state}
            options={JOB_STATES}
            onChange={selectState}
          />
        }
      >
        <FailureNotice failure={failure} />
        <ManualResult live={live} ifForbidden="For more access, use another --identity.">
          {({ rows }) =>
            rows.length > 0 ? (
              <Table columns={columns} rows={rows} />
            ) : (
              <EmptyState title={`No ${from && 'more '}${state} jobs`} />
            )
          }
        </ManualResult>
        <Pager
          key={state}
          from={from}
          next={live.failure || live.isLoading ? undefined : live.data?.next}
        />
      </Card>
    </>
  );
}
