import type { Violation } from './evidence.js';

/** Two writes of one connection, in a namespace that nothing else uses. */
export interface WritePair {
  readonly namespace: string;
  /** The API of the first write, which the connection saw succeed before it began the second. */
  readonly earlier: string;
  readonly later: string;
  /** What the second write stored. A delete has no value. */
  readonly written: { readonly key: string; readonly value?: string; readonly version: string };
  /** What a fresh scan of the namespace found afterwards. */
  readonly found: readonly Required<WritePair['written']>[];
}

/**
 * Law `later-write-wins`. The key holds what the second write stored. Any other key of the first
 * write, such as that of a job or an event, has a lower version, so it would have been replaced
 * too.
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
