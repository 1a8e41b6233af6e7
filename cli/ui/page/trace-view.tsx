// The Trace tab of the web console. The user sends a traced request or enters a trace id, and sees
// the spans as a waterfall chart.

import { useState } from 'preact/hooks';
import type { RequestResult, SpanRow } from '../api.js';
import { fromTyped, typedOf } from '../key-text.js';
import { amend, type ViewProps } from './address.js';
import { useAct, useLive } from './calls.js';
import { ms } from './format.js';
import { Receipt, RouteChoice, routeOf } from './keys/request.js';
import {
  Await,
  Blank,
  FailureNotice,
  Card,
  KeyInput,
  Segments,
  Status,
  submitting,
  Rows,
  type TableColumn,
} from './parts.js';

type Operation = 'Get' | 'Put';

/** Builds a put whose only purpose is to be traced. It uses a new key, which soon expires. */
const scratchPut = () => ({
  key: `demo/trace/${crypto.randomUUID().slice(0, 8)}`,
  seen: { found: false },
  base64: btoa('traced'),
  ttl: '1m',
});

export function TraceView({ cluster, params }: ViewProps) {
  const { act, isBusy, failure } = useAct();
  const [operation, setOperation] = useState<Operation>('Get');
  const [key, setKey] = useState('');
  const [last, setLast] = useState<RequestResult>();
  const send = async () => {
    const route = routeOf(params);
    const answer = await (operation === 'Get'
      ? act('get', { ...route, key })
      : act('put', { ...route, ...scratchPut() }));
    setLast(answer.data);
    amend({ id: answer.data?.traceId });
  };
  const id = typedOf(params.id);
  const idField = (
    <input
      class="mono"
      size={34}
      aria-label="Trace id"
      placeholder="Trace id"
      value={id}
      onInput={(event) => amend({ id: fromTyped(event.currentTarget.value.trim()) })}
    />
  );
  return (
    <>
      <form class="card" aria-label="Trace a request" onSubmit={submitting(send)}>
        <div class="row">
          <Segments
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
            placeholder={operation === 'Put' ? 'a new key in demo/trace/, for a minute' : 'Key'}
            name={operation === 'Put' ? '' : key}
            onKey={setKey}
          />
          <RouteChoice cluster={cluster} params={params} />
          <button class="primary" aria-busy={isBusy}>
            Send and trace
          </button>
        </div>
      </form>
      <FailureNotice failure={failure} />
      {last && last.traceId === params.id && <Receipt outcome={{ ...last, traceId: undefined }} />}
      <Card title="Where the time went" label="Trace" class="flush" aside={idField}>
        {id === '' ? (
          <Blank title={last && !last.traceId ? 'The nodes gave no trace' : 'No trace yet'}>
            Send a request above, or paste the id of a trace. Traces need the role admin.
          </Blank>
        ) : (
          <Waterfall key={id} id={id} />
        )}
      </Card>
    </>
  );
}

function Waterfall({ id }: { id: string }) {
  // Replicas that the request did not wait for finish their spans later, so poll for 5 seconds.
  const [untilMs] = useState(() => Date.now() + 5_000);
  const everyMs = () => (Date.now() < untilMs ? 1_000 : undefined);
  return (
    <Await live={useLive('trace', { id }, { everyMs })}>
      {(found) => (
        <Rows columns={columnsOf(found.wholeMs)} {...found}>
          <Blank title="No node has this trace">A node keeps its last 8,192 spans.</Blank>
        </Rows>
      )}
    </Await>
  );
}

function columnsOf(wholeMs: number): TableColumn<SpanRow>[] {
  const share = (partMs: number) => `${(100 * partMs) / wholeMs}%`;
  return [
    [
      'Span',
      ({ label, depth, error }) => (
        <span style={{ paddingLeft: `${16 * depth}px` }}>
          {label} {error && <Status tone="bad">{error}</Status>}
        </span>
      ),
    ],
    ['Node', ({ node }) => <strong>{node}</strong>],
    ['Took', ({ tookMs }) => ms(tookMs), 'figure'],
    [
      `0 to ${ms(wholeMs)}; hollow bars wait for another node`,
      ({ fromMs, tookMs, isCall, error }) => (
        <i
          class={`bar ${isCall ? 'call' : ''} ${error ? 'bad' : 'accent'}`}
          style={{ marginLeft: share(fromMs), width: share(tookMs) }}
        />
      ),
      'wide',
    ],
  ];
}
