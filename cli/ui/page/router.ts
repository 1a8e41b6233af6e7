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
 * - `prefix`, `from`: the folder of the key list, and the first key of its page.
 * - `key`: the selected key.
 * - `via`, `level`: the coordinator and consistency level of the user's requests.
 * - `draft`: a value with which to open the editor.
 * - `new`: opens the form for a new key.
 * - `tab`, `id`: the tab of the Requests view, and the trace to show.
 */
export type RouteParams = Partial<
  Record<
    'token' | 'node' | 'prefix' | 'from' | 'key' | 'via' | 'level' | 'draft' | 'new' | 'tab' | 'id',
    KeyText | undefined
  >
>;

export interface ViewProps {
  readonly cluster: ClusterOverview;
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

/** Returns the current view and parameters, and re-renders the component when they change. */
export function useRoute() {
  const [route, setRoute] = useState(currentRoute);
  useEffect(() => {
    const onHashChange = () => setRoute(currentRoute());
    addEventListener('hashchange', onHashChange);
    onHashChange();
    return () => removeEventListener('hashchange', onHashChange);
  }, []);
  return route;
}
