// The web console's Queues view: the queues of all namespaces, or the jobs of one. Its calls can
// read many keys, so they are repeated only when the user asks.

import { useState } from 'preact/hooks';
import type { ViewProps } from '../router.js';
import { keyTextToString } from '../../key-text.js';
import { Jobs } from './jobs.js';
import { QueueList } from './queue-list.js';

export function QueuesView({ cluster, params }: ViewProps) {
  const [refreshes, setRefreshes] = useState(0);
  const refresh = () => setRefreshes((count) => count + 1);
  const name = {
    namespace: keyTextToString(params.namespace),
    queue: keyTextToString(params.queue),
  };
  return (
    <>
      <div class="headline">
        <div>
          <h1>Job queues</h1>
          <p>This view reads many keys, so it does not update by itself.</p>
        </div>
        <button onClick={refresh}>Refresh</button>
      </div>
      {name.queue === '' ? (
        <QueueList params={params} refreshes={refreshes} />
      ) : (
        <Jobs
          key={JSON.stringify(name)}
          {...{ cluster, params, name, refreshes }}
          onChange={refresh}
        />
      )}
    </>
  );
}
