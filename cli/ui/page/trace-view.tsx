// The Trace tab of the web console. The user sends a traced request or enters a trace id, and sees
// the spans as a waterfall chart.

import { useState } from 'preact/hooks';
import type { RequestResult, SpanRow } from '../api.js';
import { fromDisplayKey, toDisplayKey } from '../key-text.js';
import { replaceParams, type ViewProps } from './router.js';
import { useAction, useLiveQuery } from './calls.js';
import { displayMs } from './format.js';
import { Receipt, RequestOptionsPicker, parseRequestOptions } from './keys/request.js';
import {
  QueryResult,
  EmptyState,
  FailureNotice,
  Card,
  KeyInput,
  SegmentedControl,
  StatusBadge,
  handleSubmit,
  ResultTable,
  type TableColumn,
} from './components.js';

/** Replicas that the request did not wait for finish their spans later, so a trace is polled. */
const POLL_FOR_MS = 5_000;
const POLL_EVERY_MS = 1_000;
const INDENT_PX = 16;

type Operation = 'Get' | 'Put';

/** Builds a put whose only purpose is to be traced. It uses a new key, which soon expires. */
const scratchPut = () => ({
  key: `demo/trace/${crypto.randomUUID().slice(0, 8)}`,
  // Tells the server that the key is expected not to exist.
  seen: { found: false },
  base64: btoa('traced'),
  ttl: '1m',
});

export function TraceView({ cluster, params }: ViewProps) {
  // `act` sends one call to the console's server.
  const { act, isBusy, failure } = useAction();
  const [operation, setOperation] = useState<Operation>('Get');
  const [key, setKey] = useState('');
  const [lastResult, setLastResult] = useState<RequestResult>();
  const send = async () => {
    const requestOptions = parseRequestOptions(params);
    const response = await (operation === 'Get'
      ? act('get', { ...requestOptions, key })
      : act('put', { ...requestOptions, ...scratchPut() }));
    setLastResult(response.data);
    replaceParams({ id: response.data?.traceId });
  };
  // URL parameters are percent-encoded like keys, so the id is converted in the same way.
  const id = toDisplayKey(params.id);
  const idField = (
    <input
      class="mono"
      size={34}
      aria-label="Trace id"
      placeholder="Trace id"
      value={id}
      onInput={(event) => replaceParams({ id: fromDisplayKey(event.currentTarget.value.trim()) })}
    />
  );
  return (
    <>
      <form class="card" aria-label="Trace a request" onSubmit={handleSubmit(send)}>
        <div class="row">
          <SegmentedControl
            label="Operation"
            value={operation}
            options={cluster.readOnly ? ['Get'] : ['Get', 'Put']}
            onChange={setOperation}
          />
          <KeyInput
            class="mono grow"
            aria-label="Key"
            required
            disabled={operation === 'Put'}
            placeholder={operation === 'Put' ? 'New key in demo/trace/, expires in 1 min' : 'Key'}
            name={operation === 'Put' ? '' : key}
            onKey={setKey}
          />
          <RequestOptionsPicker cluster={cluster} params={params} />
          <button class="primary" aria-busy={isBusy}>
            Send and trace
          </button>
        </div>
      </form>
      <FailureNotice failure={failure} />
      {lastResult && lastResult.traceId === params.id && (
        <Receipt outcome={{ ...lastResult, traceId: undefined }} />
      )}
      <Card title="Where the time went" label="Trace" class="flush" actions={idField}>
        {id === '' ? (
          <EmptyState
            title={
              lastResult && !lastResult.traceId ? 'The nodes returned no trace' : 'No trace yet'
            }
          >
            Send a request above, or paste a trace id. Tracing requires the admin role.
          </EmptyState>
        ) : (
          <Waterfall key={id} id={id} />
        )}
      </Card>
    </>
  );
}

function Waterfall({ id }: { id: string }) {
  const [untilMs] = useState(() => Date.now() + POLL_FOR_MS);
  const everyMs = () => (Date.now() < untilMs ? POLL_EVERY_MS : undefined);
  return (
    <QueryResult live={useLiveQuery('trace', { id }, { everyMs })}>
      {(found) => (
        <ResultTable columns={buildSpanColumns(found.wholeMs)} {...found}>
          <EmptyState title="No node has this trace">A node keeps its last 8,192 spans.</EmptyState>
        </ResultTable>
      )}
    </QueryResult>
  );
}

/** Each column is a title, a function that renders its cell, and optionally a CSS class. */
function buildSpanColumns(totalMs: number): TableColumn<SpanRow>[] {
  const toPercent = (partMs: number) => `${(100 * partMs) / totalMs}%`;
  return [
    [
      'Span',
      ({ label, depth, error }) => (
        <span style={{ paddingLeft: `${INDENT_PX * depth}px` }}>
          {label} {error && <StatusBadge tone="bad">{error}</StatusBadge>}
        </span>
      ),
    ],
    ['Node', ({ node }) => <strong>{node}</strong>],
    ['Took', ({ tookMs }) => displayMs(tookMs), 'figure'],
    [
      `0 to ${displayMs(totalMs)}; hollow bars are calls to other nodes`,
      ({ fromMs, tookMs, isCall, error }) => (
        <i
          class={`bar ${isCall ? 'call' : ''} ${error ? 'bad' : 'accent'}`}
          style={{ marginLeft: toPercent(fromMs), width: toPercent(tookMs) }}
        />
      ),
      'wide',
    ],
  ];
}
