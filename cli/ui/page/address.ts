// The web console's router. The URL fragment selects the view and its parameters, as in
// `#/keys?prefix=user/&key=user/1`.

import { useEffect, useState } from 'preact/hooks';
import type { ClusterOverview, KeyText } from '../api.js';
import { keyBytes, keyText } from '../key-text.js';

/**
 * The parameters in the URL. Values stay percent-encoded, because keys need not be UTF-8. An empty
 * value counts as absent.
 */
export type Params = Partial<
  Record<
    'token' | 'node' | 'prefix' | 'from' | 'key' | 'via' | 'level' | 'draft' | 'new' | 'tab' | 'id',
    KeyText | undefined
  >
>;

export interface ViewProps {
  readonly cluster: ClusterOverview;
  readonly params: Params;
}

export function here(): { view: string; params: Params } {
  const [, view = '', query = ''] = /^#\/?([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  const params = Array.from(query.matchAll(/(\w+)=([^&]+)/g), ([, name, value = '']) => [
    name,
    keyText(keyBytes(value)),
  ]);
  return { view: view || 'cluster', params: Object.fromEntries(params) as Params };
}

export function addressOf(view: string, params: Params = {}): string {
  const pairs = Object.entries(params).flatMap(([name, value]) =>
    value ? `${name}=${value}` : [],
  );
  return `#/${view}${pairs.length > 0 ? '?' : ''}${pairs.join('&')}`;
}

/** Returns the current URL fragment with some parameters changed. */
export function addressWith(changes: Params): string {
  const { view, params } = here();
  return addressOf(view, { ...params, ...changes });
}

/** Changes parameters without adding an entry to the browser's history. */
export function amend(changes: Params): void {
  history.replaceState(null, '', addressWith(changes));
  dispatchEvent(new Event('hashchange'));
}

/** Returns the current view and parameters, and re-renders the component when they change. */
export function usePlace() {
  const [place, setPlace] = useState(here);
  useEffect(() => {
    const follow = () => setPlace(here());
    addEventListener('hashchange', follow);
    follow();
    return () => removeEventListener('hashchange', follow);
  }, []);
  return place;
}
