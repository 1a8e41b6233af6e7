// The browser entry point of the web console. It polls the cluster overview, and renders the header
// and the view that the URL selects.

import { render, type ComponentType } from 'preact';
import { useEffect } from 'preact/hooks';
import { POLL_INTERVAL_MS } from '../api.js';
import { buildUrl, useRoute, type ViewProps } from './router.js';
import { storeToken, useHasPassed, useLiveQuery } from './calls.js';
import { ClusterView } from './cluster/cluster-view.js';
import { clusterHealth } from './cluster/health.js';
import { ConsistencyView } from './consistency-view.js';
import { KeysView } from './keys/keys-view.js';
import { EmptyState, Loading, MaybeOutdated, StatusBadge, FailureState } from './components.js';
import { QueuesView } from './queues/queues-view.js';
import { RequestsView } from './requests-view.js';
import { Tour } from './tour.js';

const VIEWS = new Map<string, readonly [title: string, ComponentType<ViewProps>]>([
  ['cluster', ['Cluster', ClusterView]],
  ['keys', ['Keys', KeysView]],
  ['queues', ['Queues', QueuesView]],
  ['consistency', ['Consistency', ConsistencyView]],
  ['requests', ['Requests', RequestsView]],
]);

/** An older overview is out of date, whatever the reason why no newer one has arrived. */
const MAX_OVERVIEW_AGE_MS = 5_000;

const NotFound = () => <EmptyState title="View not found">Select a view above.</EmptyState>;

function Console() {
  const { view, params } = useRoute();
  const { data, failure, askedAtMs } = useLiveQuery(
    'cluster',
    {},
    { everyMs: () => POLL_INTERVAL_MS },
  );
  const isOld = useHasPassed(askedAtMs && askedAtMs + MAX_OVERVIEW_AGE_MS);
  const cluster = data && { ...data, isOutdated: isOld || failure !== undefined };
  const [title, View] = VIEWS.get(view) ?? ['Not found', NotFound];
  const health = cluster && clusterHealth(cluster);
  useEffect(() => void storeToken(), [params.token]);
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
              <a key={name} href={buildUrl(name)} aria-current={name === view && 'page'}>
                {label}
              </a>
            ))}
          </nav>
          {cluster?.readOnly && <span class="chip">Read-only</span>}
          {cluster && <span class="chip">Cluster {cluster.name}</span>}
          {health && <StatusBadge tone={health.tone}>{health.label}</StatusBadge>}
          {!cluster && failure && <StatusBadge tone="idle">Not connected</StatusBadge>}
        </div>
      </header>
      <main class="page-width">
        {!cluster && (
          <div class="card">{failure ? <FailureState failure={failure} /> : <Loading />}</div>
        )}
        {cluster && (
          <MaybeOutdated asOfMs={cluster.isOutdated ? askedAtMs : undefined} failure={failure}>
            <Tour cluster={cluster} params={params} />
            <View cluster={cluster} params={params} />
          </MaybeOutdated>
        )}
      </main>
    </>
  );
}

await storeToken();
render(<Console />, document.body);
