import type { Violation } from './evidence.js';

/** Two writes of one connection, in a namespace that nothing else uses. */
export interface WritePair {
  readonly namespace: string;
  /** The API of the first write. The connection saw it succeed before it began the second. */
  readonly earlier: string;
  /** The API of the second write. */
  readonly later: string;
  /** What the second write stored. A delete has no value. */
  readonly written: { readonly key: string; readonly value?: string; readonly version: string };
  /** What a scan of the namespace found afterwards. */
  readonly found: readonly Required<WritePair['written']>[];
}

/**
 * Checks the law `later-write-wins`: the key must hold what the second write stored. The first
 * write may have stored other keys, such as a job or an event. None of them may have a higher
 * version than the second write, or a later write to such a key could have lost.
 */
export function checkLaterWrite({
  namespace,
  earlier,
  later,
  written,
  found,
}: WritePair): Violation[] {
  const isStored = found.find(({ key }) => key === written.key)?.value === written.value;
  if (isStored && found.every(({ version }) => version <= written.version)) return [];
  const problem = `${later} at ${written.version} lost to the earlier ${earlier}: ${JSON.stringify(found)}`;
  return [{ law: 'later-write-wins', key: namespace + written.key, problem, entries: [] }];
}
