// The web console's Requests view, with tabs for the slowest requests, failed requests, the nodes'
// logs and traces.

import { POLL_INTERVAL_MS, type LogRow, type RequestRow } from '../api.js';
import { keyTextToString, stringToKeyText, toDisplayKey } from '../key-text.js';
import { buildUrl, replaceParams, type ViewProps } from './router.js';
import { useLiveQuery } from './calls.js';
import { displayMs, NONE, displayTime } from './format.js';
import {
  QueryResult,
  EmptyState,
  Card,
  Dropdown,
  ResultTable,
  StatusBadge,
  type TableColumn,
  type Tone,
} from './components.js';
import { TraceView } from './trace-view.js';

const TABS = { slow: 'Slowest', failed: 'Failed', log: 'Log', trace: 'Trace' };
const LEVEL_TONES: Readonly<Record<string, Tone>> = { warn: 'warn', error: 'bad', fatal: 'bad' };

const POLLING = { everyMs: () => POLL_INTERVAL_MS };

const withTraceLink = (text: string, id: string) => (
  <>
    <bdi>{text}</bdi> {id && <a href={buildUrl('requests', { tab: 'trace', id })}>Trace</a>}
  </>
);

// Each column is a title, a function that renders its cell, and optionally CSS classes.
const REQUEST_COLUMNS: readonly TableColumn<RequestRow>[] = [
  ['Time', ({ atMs }) => displayTime(atMs), 'muted'],
  ['Took', ({ tookMs }) => displayMs(tookMs), 'figure'],
  ['Request', ({ operation }) => operation],
  ['Level', ({ level }) => level, 'muted'],
  ['Key', ({ key }) => <bdi class="mono">{toDisplayKey(key)}</bdi>, 'long'],
  ['Through', ({ through }) => through],
  ['Waited for', ({ waitedFor }) => waitedFor.join(', ') || NONE],
  ['Details', ({ details, traceId }) => withTraceLink(details, traceId), 'long'],
];

const LOG_COLUMNS: readonly TableColumn<LogRow>[] = [
  ['Time', ({ atMs }) => displayTime(atMs), 'muted'],
  ['Node', ({ node }) => <strong>{node}</strong>],
  ['Level', ({ level }) => <StatusBadge tone={LEVEL_TONES[level] ?? 'idle'}>{level}</StatusBadge>],
  ['Event', ({ event }) => <span class="mono">{event}</span>],
  ['Message', ({ message, traceId }) => withTraceLink(message, traceId), 'long wide'],
];

export function RequestsView(props: ViewProps) {
  const tab = Object.keys(TABS).find((name) => name === props.params.tab) ?? 'slow';
  return (
    <>
      <div class="headline">
        <div>
          <h1>Request diagnostics</h1>
          <p>Each node keeps its recent slow and failed requests, log lines and traces.</p>
        </div>
        <nav class="segments" aria-label="Requests">
          {Object.entries(TABS).map(([name, title]) => (
            <a
              key={name}
              href={buildUrl('requests', { tab: name })}
              aria-current={name === tab && 'page'}
            >
              {title}
            </a>
          ))}
        </nav>
      </div>
      {tab === 'log' && <Log {...props} />}
      {tab === 'trace' && <TraceView {...props} />}
      {(tab === 'slow' || tab === 'failed') && <Requests key={tab} failed={tab === 'failed'} />}
    </>
  );
}

function Requests({ failed }: { failed: boolean }) {
  const live = useLiveQuery('requests', { failed }, POLLING);
  const title = failed ? 'Recent failed requests' : 'Slowest requests in the last 15 minutes';
  const emptyTitle = failed ? 'No failed requests' : 'No requests yet';
  return (
    <Card title={title} class="flush">
      <QueryResult live={live}>
        {(found) => (
          <ResultTable columns={REQUEST_COLUMNS} {...found}>
            <EmptyState title={emptyTitle}>They appear here as they happen.</EmptyState>
          </ResultTable>
        )}
      </QueryResult>
    </Card>
  );
}

function Log({ cluster, params: { node = '', text = '', severity } }: ViewProps) {
  const filter = keyTextToString(text);
  const warningsOnly = severity !== undefined;
  const live = useLiveQuery('log', { node, text: filter, warningsOnly }, POLLING);
  const nodes = ['', ...cluster.nodes.map(({ id }) => id)];
  const filters = (
    <>
      <Dropdown
        label="Level"
        value={warningsOnly ? 'warn and above' : ''}
        options={['', 'warn and above']}
        onChange={(to) => replaceParams({ severity: to && 'warn' })}
      />
      <Dropdown
        label="Node"
        value={node}
        options={nodes}
        onChange={(to) => replaceParams({ node: to })}
      />
      <input
        type="search"
        aria-label="Filter"
        placeholder="Filter"
        maxLength={256}
        value={filter}
        onInput={({ currentTarget: { value } }) => replaceParams({ text: stringToKeyText(value) })}
      />
    </>
  );
  return (
    <Card title="Recent log lines" label="Log" class="flush" actions={filters}>
      <QueryResult live={live}>
        {(found) => (
          <ResultTable columns={LOG_COLUMNS} {...found}>
            <EmptyState title="No matching lines">Each node keeps its last 1,000 lines.</EmptyState>
          </ResultTable>
        )}
      </QueryResult>
    </Card>
  );
}
