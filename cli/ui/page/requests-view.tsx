import { useState } from 'preact/hooks';
import type { LogRow, RequestRow } from '../api.js';
import { addressOf, amend } from './address.js';
import { useLive } from './calls.js';
import { ms, NONE, time } from './format.js';
import { Await, Blank, Choice, Notice, Status, Table, type Column, type Tone } from './parts.js';
import { LeftOut, TraceView } from './trace-view.js';
import type { ViewProps } from './view.js';

const TABS = { slow: 'Slowest', failed: 'Failed', log: 'Log', trace: 'Trace' };
const LEVEL_TONES: Readonly<Record<string, Tone>> = { warn: 'warn', error: 'bad', fatal: 'bad' };

const traceLink = ({ traceId: id }: { traceId: string }) =>
  id !== '' && <a href={addressOf('requests', { tab: 'trace', id })}>Trace</a>;

const REQUEST_COLUMNS: readonly Column<RequestRow>[] = [
  ['Time', ({ atMs }) => time(atMs), 'muted'],
  ['Took', ({ tookMs }) => ms(tookMs), 'figure'],
  [
    'Request',
    ({ operation, level }) => (
      <>
        {operation} <span class="muted">{level}</span>
      </>
    ),
  ],
  ['Key', ({ label }) => <bdi class="mono">{label}</bdi>, 'long'],
  ['Through', ({ through }) => through],
  ['Waited for', ({ waitedFor }) => waitedFor.join(', ') || NONE],
  [
    'Details',
    (row) => (
      <>
        {row.details} {traceLink(row)}
      </>
    ),
    'long',
  ],
];

const LOG_COLUMNS: readonly Column<LogRow>[] = [
  ['Time', ({ atMs }) => time(atMs), 'muted'],
  ['Node', ({ node }) => <strong>{node}</strong>],
  ['Level', ({ level }) => <Status tone={LEVEL_TONES[level] ?? 'idle'}>{level}</Status>],
  ['Event', ({ event }) => <span class="mono">{event}</span>],
  [
    'Message',
    (row) => (
      <>
        <bdi>{row.message}</bdi> {traceLink(row)}
      </>
    ),
    'long wide',
  ],
];

export function RequestsView(props: ViewProps) {
  const tab = Object.keys(TABS).find((name) => name === props.params.tab) ?? 'slow';
  return (
    <>
      <div class="headline">
        <div>
          <h1>What did requests wait for?</h1>
          <p>
            The nodes remember their slowest and their failed requests, their log, and recent
            traces.
          </p>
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
      {(tab === 'slow' || tab === 'failed') && (
        <Requests key={tab} {...props} failed={tab === 'failed'} />
      )}
    </>
  );
}

function Requests({ cluster, failed }: ViewProps & { failed: boolean }) {
  const live = useLive('requests', { failed }, { stamp: String(cluster.history.at(-1)?.atMs) });
  const title = failed ? 'The last failed requests' : 'The slowest requests of the last 15 minutes';
  return (
    <section class="card flush" aria-label={title}>
      <header>
        <h2>{title}</h2>
      </header>
      <Await live={live}>
        {({ rows, notes, leftOut }) => (
          <>
            <LeftOut nodes={leftOut} />
            {notes.map((note) => (
              <Notice key={note} tone="warn">
                {note}
              </Notice>
            ))}
            {rows.length > 0 ? (
              <Table columns={REQUEST_COLUMNS} rows={rows} />
            ) : (
              <Blank
                tone={failed ? 'good' : 'idle'}
                title={failed ? 'No request has failed' : 'No requests yet'}
              >
                <p>They appear here as they happen.</p>
              </Blank>
            )}
          </>
        )}
      </Await>
    </section>
  );
}

function Log({ cluster, params: { node = '' } }: ViewProps) {
  const [text, setText] = useState('');
  const [warningsOnly, setWarningsOnly] = useState(false);
  const live = useLive(
    'log',
    { node, text, warningsOnly },
    { stamp: String(cluster.history.at(-1)?.atMs) },
  );
  const nodes = ['', ...cluster.nodes.map(({ id }) => id)];
  return (
    <section class="card flush" aria-label="Log">
      <header>
        <h2 class="grow">The newest lines of the log</h2>
        <label class="check">
          <input
            type="checkbox"
            checked={warningsOnly}
            onChange={() => setWarningsOnly(!warningsOnly)}
          />
          Warnings and errors
        </label>
        <Choice
          label="Node"
          value={node}
          options={nodes}
          none="all"
          onChange={(to) => amend({ node: to })}
        />
        <input
          type="search"
          aria-label="Filter"
          placeholder="Filter"
          maxLength={256}
          value={text}
          onInput={(event) => setText(event.currentTarget.value)}
        />
      </header>
      <Await live={live}>
        {({ rows, leftOut }) => (
          <>
            <LeftOut nodes={leftOut} />
            {rows.length > 0 ? (
              <Table columns={LOG_COLUMNS} rows={rows} />
            ) : (
              <Blank title="No such lines">
                <p>Each node keeps its last 1,000 lines.</p>
              </Blank>
            )}
          </>
        )}
      </Await>
    </section>
  );
}
