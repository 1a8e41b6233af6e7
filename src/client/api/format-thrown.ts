// Formats whatever application code has thrown as text.

import { inspect } from 'node:util';
import { isError } from '../../core/realms.js';

/** The maximum length of a chain of causes. It also stops a circular chain. */
const MAX_CAUSES = 4;

/**
 * Formats a thrown value and its causes in at most `maxLength` characters. If `withName` is false,
 * the outermost error contributes only its message. Never throws.
 */
export function formatThrown(thrown: unknown, maxLength: number, withName = true): string {
  const chain: string[] = [];
  try {
    for (const link of listCauses(thrown))
      chain.push(formatValue(link, withName || chain.length > 0));
  } catch {
    chain.push('a value that cannot be shown');
  }
  const links = chain.map((text, index) => (index === 0 ? text : `; caused by ${text}`));
  const fullText = links.join('');
  if (fullText.length <= maxLength) return fullText;
  // Truncate each error separately, so that a long message does not push out its cause.
  return links.map((text) => text.slice(0, maxLength / links.length)).join('');
}

/**
 * Returns `thrown`, followed by its causes. The first error of an AggregateError counts as its
 * cause. Throws only if a getter does.
 */
export function listCauses(thrown: unknown): unknown[] {
  const chain = [thrown];
  for (let link = thrown; isError(link) && chain.length < MAX_CAUSES; chain.push(link)) {
    link =
      link.cause ??
      (link.name === 'AggregateError' ? (link as AggregateError).errors[0] : undefined);
    if (link === undefined) break;
  }
  return chain;
}

function formatValue(value: unknown, withName: boolean): string {
  if (typeof value === 'string') return value;
  if (!isError(value)) return inspect(value, { breakLength: Infinity, compact: true });
  return !withName && typeof value.message === 'string' && value.message
    ? value.message
    : String(value);
}
