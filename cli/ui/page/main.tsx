// The browser entry point of the web console. It polls the cluster overview, and renders the header
// and the view that the URL selects.

import { render, type ComponentType } from 'preact';
import { useEffect } from 'preact/hooks';
import { EVERY_MS } from '../api.js';
import { addressOf, usePlace, type ViewProps } from './address.js';
import { keepToken, useLive } from './calls.js';
import { ClusterView } from './cluster/cluster-view.js';
import { healthOf } from './cluster/health.js';
import { ConsistencyView } from './consistency-view.js';
import { KeysView } from './keys/keys-view.js';
import { Blank, FailureNotice, Loading, Status, Trouble } from './parts.js';
import { RequestsView } from './requests-view.js';
import { Tour } from './tour.js';

const VIEWS = new Map<string, readonly [title: string, ComponentType<ViewProps>]>([
  ['cluster', ['Cluster', ClusterView]],
  ['keys', ['Keys', KeysView]],
  ['consistency', ['Consistency', ConsistencyView]],
  ['requests', ['Requests', RequestsView]],
]);

const NotFound = () => <Blank title="There is no such view">Choose one above.</Blank>;

function Console() {
  const { view, params } = usePlace();
  const { data: cluster, failure } = useLive('cluster', {}, { everyMs: () => EVERY_MS });
  const [title, View] = VIEWS.get(view) ?? ['Not found', NotFound];
  const health = cluster && !failure ? healthOf(cluster) : undefined;
  useEffect(() => void keepToken(), [params.token]);
  useEffect(() => {
    document.title = [title, cluster?.name, 'Quorate'].filter(Boolean).join(' · ');
  }, [title, cluster?.name]);
  return (
    <>
      <header class="top">
        <div class="page-width">
          <span class="brand row">
            <img src="icon.svg" alt="" width="22" height="22" />
            Quorate
          </span>
          <nav class="tabs" aria-label="Views">
            {Array.from(VIEWS, ([name, [label]]) => (
              <a key={name} href={addressOf(name)} aria-current={name === view && 'page'}>
                {label}
              </a>
            ))}
          </nav>
          {cluster?.readOnly && <span class="chip">Read-only</span>}
          {cluster && <span class="chip">Cluster {cluster.name}</span>}
          {health && <Status tone={health.tone}>{health.word}</Status>}
          {failure && <Status tone="idle">Not connected</Status>}
        </div>
      </header>
      <main class="page-width">
        {!cluster && (
          <div class="card">{failure ? <Trouble failure={failure} /> : <Loading />}</div>
        )}
        {cluster && (
          <FailureNotice failure={failure}>What you see below is out of date.</FailureNotice>
        )}
        {cluster && (
          <div class={failure ? 'stack outdated' : 'stack'}>
            <Tour cluster={cluster} params={params} />
            <View cluster={cluster} params={params} />
          </div>
        )}
      </main>
    </>
  );
}

await keepToken();
render(<Console />, document.body);
