import { parseHostPort } from '../../../core/cluster/host-port.js';
import { invalidArgument, type KvError } from '../../../core/errors.js';
import { typeOf } from '../../api/codecs/codec.js';

/**
 * Matches a host name, an IPv4 address, or an IPv6 address in brackets. A malformed endpoint such
 * as `n1=db1:7101` is rejected early, because failover would hide the mistake for as long as
 * another endpoint works.
 */
const VALID_HOST = /^(?:\[.+\]|[\p{L}\p{N}_][\p{L}\p{M}\p{N}_.-]*)$/u;
const EXPECTED = 'must be host:port, or a list of them';

const endpointsError = (problem: string): KvError => invalidArgument('endpoints', problem);

/**
 * Parses the `endpoints` option of `connect` into a list of distinct `host:port` addresses. One
 * string may contain several, separated by commas. Throws INVALID_ARGUMENT.
 */
export function parseEndpoints(
  endpoints: string | readonly string[] | undefined,
): readonly string[] {
  if (endpoints === undefined)
    throw endpointsError(`${EXPECTED}, unless an identity file names the members`);
  const entries: readonly unknown[] = typeof endpoints === 'string' ? [endpoints] : endpoints;
  if (!Array.isArray(entries)) throw endpointsError(`${EXPECTED}, got ${typeOf(entries)}`);
  const found = new Set<string>();
  for (const text of entries) {
    if (typeof text !== 'string') throw endpointsError(`must be host:port, got ${typeOf(text)}`);
    for (const part of text.split(',')) {
      const endpoint = part.trim();
      const address = parseHostPort(endpoint);
      if (address === undefined || !VALID_HOST.test(address.host)) {
        throw endpointsError(
          `${JSON.stringify(endpoint)} is not host:port with a port from 1 to 65535`,
        );
      }
      found.add(endpoint);
    }
  }
  if (found.size === 0) throw endpointsError('must name at least one node');
  return [...found];
}
