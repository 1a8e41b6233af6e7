import type { Span } from '../../src/wire/messages/reports.js';
import type { Settings } from '../options/settings.js';
import { answersOf, type Look } from './look.js';

/** Collects the spans of one trace from all nodes, for `kvctl trace` and the web console. */
export async function readSpans(settings: Settings, look: Look, traceId: string): Promise<Span[]> {
  const answers = await answersOf(settings, look, (client) => client.trace(traceId));
  return [...answers.values()].flatMap(({ spans }) => spans);
}
