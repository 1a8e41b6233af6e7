import { useState } from 'preact/hooks';
import type { Failure, Outcome, SpanRow } from '../api.js';
import { amend, decodeText, encodeText } from './address.js';
import { useAct, useLive } from './calls.js';
import { ms } from './format.js';
import { toBase64 } from './keys/bytes.js';
import { Receipt } from './keys/receipt.js';
import { RouteChoice, routeOf } from './keys/route.js';
import {
  Await,
  Blank,
  FailureNotice,
  Notice,
  Segments,
  Status,
  submitting,
  Table,
  type Column,
} from './parts.js';
import type { ViewProps } from './view.js';

type Operation = 'Get' | 'Put';

/** A put that is only there to be traced. Its key is new, so it replaces nothing, and expires. */
const scratchPut = () => ({
  key: `demo/trace/${crypto.randomUUID().slice(0, 8)}`,
  seen: { found: false },
  base64: toBase64(new TextEncoder().encode('traced')),
  ttl: '1m',
});

export function TraceView({ cluster, params }: ViewProps) {
  const { act, isBusy } = useAct();
  const [operation, setOperation] = useState<Operation>('Get');
  const [key, setKey] = useState('');
  const [last, setLast] = useState<{ data?: Outcome | undefined; failure?: Failure | undefined }>(
    {},
  );
  const send = async () => {
    const route = routeOf(params);
    const answer = await (operation === 'Get'
      ? act('get', { ...route, key: encodeText(key) })
      : act('put', { ...route, ...scratchPut() }));
    setLast(answer);
    amend({ id: answer.data?.traceId });
  };
  const id = decodeText(params.id);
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
          <input
            class="mono grow"
            aria-label="Key"
            required
            disabled={operation === 'Put'}
            placeholder={operation === 'Put' ? 'a new key in demo/trace/, for a minute' : 'Key'}
            value={operation === 'Put' ? '' : key}
            onInput={(event) => setKey(event.currentTarget.value)}
          />
          <RouteChoice cluster={cluster} params={params} />
          <button class="primary" aria-busy={isBusy}>
            Send and trace
          </button>
        </div>
      </form>
      {last.failure && <FailureNotice failure={last.failure} />}
      {last.data && last.data.traceId === params.id && (
        <Receipt outcome={{ ...last.data, traceId: undefined }} />
      )}
      <section class="card flush" aria-label="Trace">
        <header>
          <h2>Where the time went</h2>
          <input
            class="mono"
            size={34}
            aria-label="Trace id"
            placeholder="Trace id"
            value={id}
            onInput={(event) => amend({ id: encodeText(event.currentTarget.value.trim()) })}
          />
        </header>
        {id === '' ? (
          <Blank
            title={last.data && !last.data.traceId ? 'The nodes gave no trace' : 'No trace yet'}
          >
            <p>Send a request above, or paste the id of a trace. Traces need the role admin.</p>
          </Blank>
        ) : (
          <Waterfall key={id} id={id} />
        )}
      </section>
    </>
  );
}

function Waterfall({ id }: { id: string }) {
  // Replicas that were not waited for end their spans later, so the trace is read a few times.
  const [untilMs] = useState(() => Date.now() + 5_000);
  const live = useLive(
    'trace',
    { id },
    { everyMs: () => (Date.now() < untilMs ? 1_000 : undefined) },
  );
  return (
    <Await live={live}>
      {({ rows, wholeMs, leftOut }) => (
        <>
          <LeftOut nodes={leftOut} />
          {rows.length > 0 ? (
            <Table columns={columnsOf(wholeMs)} rows={rows} />
          ) : (
            <Blank title="No node has this trace">
              <p>A node keeps its last 8,192 spans, until it stops.</p>
            </Blank>
          )}
        </>
      )}
    </Await>
  );
}

function columnsOf(wholeMs: number): Column<SpanRow>[] {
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
          class={`bar ${isCall ? 'call' : ''} ${error && 'bad'}`}
          style={{ marginLeft: share(fromMs), width: share(tookMs) }}
        />
      ),
      'wide',
    ],
  ];
}

export function LeftOut({ nodes }: { nodes: readonly string[] }) {
  const more = nodes.length > 1 ? `, and ${nodes.length - 1} more` : '';
  return nodes.length > 0 ? (
    <Notice tone="warn">
      Left out: {nodes[0]}
      {more}
    </Notice>
  ) : null;
}
