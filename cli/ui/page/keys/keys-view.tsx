// The web console's Keys view: the key list, next to either the selected key or the form for a new
// key.

import { useState } from 'preact/hooks';
import type { KeyText, RequestResult } from '../../api.js';
import { addressWith, type ViewProps } from '../address.js';
import { Blank, KeyInput } from '../parts.js';
import { Editor } from './editor.js';
import { KeyDetail } from './key-detail.js';
import { KeyList } from './key-list.js';
import { Receipt, RouteChoice, routeOf } from './request.js';

export function KeysView({ cluster, params }: ViewProps) {
  const [last, setLast] = useState<{ key: KeyText; outcome: RequestResult | undefined }>();
  const { key } = params;
  const detail = () => {
    if (params.new && !cluster.readOnly) {
      const created = (made: KeyText, outcome: RequestResult) => {
        setLast({ key: made, outcome });
        location.hash = addressWith({ new: undefined, key: made });
      };
      return <NewKey cluster={cluster} params={params} onCreated={created} />;
    }
    if (key === undefined) {
      return (
        <div class="card">
          <Blank title="Choose a key">
            You will see its value, its version, and what each replica holds.
          </Blank>
        </div>
      );
    }
    return (
      <KeyDetail
        key={key}
        name={key}
        cluster={cluster}
        params={params}
        outcome={last?.key === key ? last.outcome : undefined}
        onOutcome={(outcome) => setLast({ key, outcome })}
      />
    );
  };
  return (
    <div class="keys">
      <KeyList cluster={cluster} params={params} />
      <div class="stack">{detail()}</div>
    </div>
  );
}

function NewKey(props: ViewProps & { onCreated: (key: KeyText, outcome: RequestResult) => void }) {
  const { cluster, params } = props;
  const [key, setKey] = useState(params.prefix ?? '');
  const [failed, setFailed] = useState<RequestResult>();
  return (
    <>
      <section class="card" aria-label="New key">
        <div class="row">
          <h1 class="grow">New key</h1>
          <RouteChoice cluster={cluster} params={params} />
        </div>
        <Editor
          target={{ key, ...routeOf(params) }}
          start={{ seen: { found: false }, bytes: new Uint8Array() }}
          onOutcome={(outcome) =>
            outcome.failure ? setFailed(outcome) : props.onCreated(key, outcome)
          }
          onCancel={() => (location.hash = addressWith({ new: undefined }))}
        >
          <label class="field above">
            <span>Key</span>
            <KeyInput required name={key} onKey={setKey} />
          </label>
        </Editor>
      </section>
      {failed && <Receipt outcome={failed} />}
    </>
  );
}
