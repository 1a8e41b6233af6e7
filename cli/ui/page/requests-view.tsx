// The web console's Requests view, with tabs for the slowest requests, failed requests, the nodes'
// logs and traces.

import { useState } from 'preact/hooks';
import { EVERY_MS, type LogRow, type RequestRow } from '../api.js';
import { typedOf } from '../key-text.js';
import { addressOf, amend, type ViewProps } from './address.js';
import { useLive } from './calls.js';
import { ms, NONE, time } from './format.js';
import { Await, Blank, Card, Choice, Rows, Status, type TableColumn, type Tone } from './parts.js';
import { TraceView } from './trace-view.js';

const TABS = { slow: 'Slowest', failed: 'Failed', log: 'Log', trace: 'Trace' };
const LEVEL_TONES: Readonly<Record<string, Tone>> = { warn: 'warn', error: 'bad', fatal: 'bad' };

const LIVE = { everyMs: () => EVERY_MS };

const withTrace = (text: string, id: string) => (
  <>
    <bdi>{text}</bdi> {id && <a href={addressOf('requests', { tab: 'trace', id })}>Trace</a>}
  </>
);

const REQUEST_COLUMNS: readonly TableColumn<RequestRow>[] = [
  ['Time', ({ atMs }) => time(atMs), 'muted'],
  ['Took', ({ tookMs }) => ms(tookMs), 'figure'],
  ['Request', ({ operation }) => operation],
  ['Level', ({ level }) => level, 'muted'],
  ['Key', ({ key }) => <bdi class="mono">{typedOf(key)}</bdi>, 'long'],
  ['Through', ({ through }) => through],
  ['Waited for', ({ waitedFor }) => waitedFor.join(', ') || NONE],
  ['Details', ({ details, traceId }) => withTrace(details, traceId), 'long'],
];

const LOG_COLUMNS: readonly TableColumn<LogRow>[] = [
  ['Time', ({ atMs }) => time(atMs), 'muted'],
  ['Node', ({ node }) => <strong>{node}</strong>],
  ['Level', ({ level }) => <Status tone={LEVEL_TONES[level] ?? 'idle'}>{level}</Status>],
  ['Event', ({ event }) => <span class="mono">{event}</span>],
  ['Message', ({ message, traceId }) => withTrace(message, traceId), 'long wide'],
];

export function RequestsView(props: ViewProps) {
  const tab = Object.keys(TABS).find((name) => name === props.params.tab) ?? 'slow';
  return (
    <>
      <div class="headline">
        <div>
          <h1>What did requests wait for?</h1>
          <p>The nodes remember slow and failed requests, their log, and recent traces.</p>
        </div>
        <nav class="segments" aria-label="Requests">
          {Object.entries(TABS).map(([name, title]) => (
            <a
              key={name}
              href={addressOf('requests', { tab: name })}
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
  const live = useLive('requests', { failed }, LIVE);
  const title = failed ? 'The last failed requests' : 'The slowest requests of the last 15 minutes';
  const none = failed ? 'No request has failed' : 'No requests yet';
  return (
    <Card title={title} class="flush">
      <Await live={live}>
        {(found) => (
          <Rows columns={REQUEST_COLUMNS} {...found}>
            <Blank title={none}>They appear here as they happen.</Blank>
          </Rows>
        )}
      </Await>
    </Card>
  );
}

function Log({ cluster, params: { node = '' } }: ViewProps) {
  const [text, setText] = useState('');
  const [level, setLevel] = useState('');
  const live = useLive('log', { node, text, warningsOnly: level !== '' }, LIVE);
  const nodes = ['', ...cluster.nodes.map(({ id }) => id)];
  const filters = (
    <>
      <Choice label="Level" value={level} options={['', 'warn and above']} onChange={setLevel} />
      <Choice label="Node" value={node} options={nodes} onChange={(to) => amend({ node: to })} />
      <input
        type="search"
        aria-label="Filter"
        placeholder="Filter"
        maxLength={256}
        onInput={(event) => setText(event.currentTarget.value)}
      />
    </>
  );
  return (
    <Card title="The newest lines of the log" label="Log" class="flush" aside={filters}>
      <Await live={live}>
        {(found) => (
          <Rows columns={LOG_COLUMNS} {...found}>
            <Blank title="No such lines">Each node keeps its last 1,000 lines.</Blank>
          </Rows>
        )}
      </Await>
    </Card>
  );
}
