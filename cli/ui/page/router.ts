// The web console's router. The URL fragment selects the view and its parameters, as in
// `#/keys?prefix=user/&key=user/1`.

import { useEffect, useState } from 'preact/hooks';
import type { ClusterOverview, KeyText } from '../api.js';
import { decodeKeyText, encodeKeyText } from '../key-text.js';

/**
 * The parameters in the URL. Values stay percent-encoded, because keys need not be UTF-8. An empty
 * value counts as absent.
 *
 * - `token`: the console's access token.
 * - `node`: the selected node.
 * - `prefix`, `from`: the prefix of the listed keys or queues, and where the list's page begins.
 * - `key`: the selected key.
 * - `via`, `level`: the coordinator and consistency level of the user's requests.
 * - `draft`: a value with which to open the editor.
 * - `new`: opens the form for a new key.
 * - `namespace`, `queue`, `state`: the selected queue, and the state of its listed jobs.
 * - `tab`, `id`: the tab of the Requests view, and the trace to show.
 * - `text`, `severity`: the filters of the log, besides `node`.
 */
export type RouteParams = Partial<
  Record<
    | 'token'
    | 'node'
    | 'prefix'
    | 'from'
    | 'key'
    | 'via'
    | 'level'
    | 'draft'
    | 'new'
    | 'namespace'
    | 'queue'
    | 'state'
    | 'tab'
    | 'id'
    | 'text'
    | 'severity',
    KeyText | undefined
  >
>;

/** The latest overview that the page has received. */
export interface ShownCluster extends ClusterOverview {
  readonly isOutdated: boolean;
}

export interface ViewProps {
  readonly cluster: ShownCluster;
  readonly params: RouteParams;
}

export function currentRoute(): { view: string; params: RouteParams } {
  // Splits `#/VIEW?QUERY`.
  const [, view = '', query = ''] = /^#\/?([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  const params = Array.from(query.matchAll(/(\w+)=([^&]+)/g), ([, name, value = '']) => [
    name,
    // Normalizes a hand-typed value, so that equal keys have equal text.
    encodeKeyText(decodeKeyText(value)),
  ]);
  return { view: view || 'cluster', params: Object.fromEntries(params) as RouteParams };
}

export function buildUrl(view: string, params: RouteParams = {}): string {
  const pairs = Object.entries(params).flatMap(([name, value]) =>
    value ? `${name}=${value}` : [],
  );
  return `#/${view}${pairs.length > 0 ? '?' : ''}${pairs.join('&')}`;
}

/** Returns the current URL fragment with some parameters changed. */
export function urlWithParams(changes: RouteParams): string {
  const { view, params } = currentRoute();
  return buildUrl(view, { ...params, ...changes });
}

/** Changes parameters without adding an entry to the browser's history. */
export function replaceParams(changes: RouteParams): void {
  history.replaceState(null, '', urlWithParams(changes));
  // `replaceState` fires no event, but `useRoute` needs one.
  dispatchEvent(new Event('hashchange'));
}

/** Set while the editor holds changes that are not saved. */
export const editing = { hasUnsavedChanges: false };

type Route = ReturnType<typeof currentRoute>;

/** Whether the editor loses its content on the way from one route to the other. */
function closesEditor(from: Route, to: Route): boolean {
  const { key, new: isNew, draft } = to.params;
  return from.view !== to.view || from.params.key !== key || from.params.new !== isNew || !!draft;
}

/**
 * Returns the current view and parameters, and re-renders the component when they change. Asks the
 * user before a change that would discard an edit.
 */
export function useRoute() {
  const [route, setRoute] = useState(currentRoute);
  useEffect(() => {
    let shown = route;
    const onHashChange = () => {
      const next = currentRoute();
      const losesEdit = editing.hasUnsavedChanges && closesEditor(shown, next);
      if (losesEdit && !confirm('Discard the changes that you have not saved?'))
        history.replaceState(null, '', buildUrl(shown.view, shown.params));
      else setRoute((shown = next));
    };
    const onUnload = (event: Event) => editing.hasUnsavedChanges && event.preventDefault();
    addEventListener('hashchange', onHashChange);
    addEventListener('beforeunload', onUnload);
    onHashChange();
    return () => {
      removeEventListener('hashchange', onHashChange);
      removeEventListener('beforeunload', onUnload);
    };
  }, []);
  return route;
}
