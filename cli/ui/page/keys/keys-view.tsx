// The web console's Keys view: the key list, next to either the selected key or the form for a new
// key.

import { useState } from 'preact/hooks';
import type { KeyText, RequestResult } from '../../api.js';
import { urlWithParams, type ViewProps } from '../router.js';
import { EmptyState, KeyInput } from '../components.js';
import { Editor } from './editor.js';
import { KeyDetail } from './key-detail.js';
import { KeyList } from './key-list.js';
import { Receipt, RequestOptionsPicker, parseRequestOptions } from './request.js';

export function KeysView({ cluster, params }: ViewProps) {
  // The result of the user's last request. It is kept here so that it survives the switch from the
  // new-key form to the detail pane.
  const [lastRequest, setLastRequest] = useState<{
    key: KeyText;
    outcome: RequestResult | undefined;
  }>();
  // The URL's parameters: `key` is the selected key, and `new` opens the form for a new key.
  const { key } = params;
  const renderDetail = () => {
    if (params.new && !cluster.readOnly) {
      const onCreated = (newKey: KeyText, outcome: RequestResult) => {
        setLastRequest({ key: newKey, outcome });
        location.hash = urlWithParams({ new: undefined, key: newKey });
      };
      return <NewKey cluster={cluster} params={params} onCreated={onCreated} />;
    }
    if (key === undefined) {
      return (
        <div class="card">
          <EmptyState title="Select a key">
            You will see its value, its version, and what each replica holds.
          </EmptyState>
        </div>
      );
    }
    return (
      <KeyDetail
        key={key}
        name={key}
        cluster={cluster}
        params={params}
        outcome={lastRequest?.key === key ? lastRequest.outcome : undefined}
        onOutcome={(outcome) => setLastRequest({ key, outcome })}
      />
    );
  };
  return (
    <div class="keys">
      <KeyList cluster={cluster} params={params} />
      <div class="stack">{renderDetail()}</div>
    </div>
  );
}

/** The editor starts from an absent key (`found: false`), so saving fails if the key exists. */
function NewKey(props: ViewProps & { onCreated: (key: KeyText, outcome: RequestResult) => void }) {
  const { cluster, params } = props;
  const [key, setKey] = useState(params.prefix ?? '');
  const [failedPut, setFailedPut] = useState<RequestResult>();
  return (
    <>
      <section class="card" aria-label="New key">
        <div class="row">
          <h1 class="grow">New key</h1>
          <RequestOptionsPicker cluster={cluster} params={params} />
        </div>
        <Editor
          target={{ key, ...parseRequestOptions(params) }}
          initial={{ seen: { found: false }, bytes: new Uint8Array() }}
          onOutcome={(outcome) =>
            outcome.failure ? setFailedPut(outcome) : props.onCreated(key, outcome)
          }
          onCancel={() => (location.hash = urlWithParams({ new: undefined }))}
        >
          <label class="field above">
            <span>Key</span>
            <KeyInput required name={key} onKey={setKey} />
          </label>
        </Editor>
      </section>
      {failedPut && <Receipt outcome={failedPut} />}
    </>
  );
}
