// Decides where the gateway may listen, and which web pages may use it.

import type { IncomingMessage } from 'node:http';
import type { Identity } from '../../src/wire/tls/identity.js';
import { usageError } from '../output/failure.js';
import type { GatewayFlags } from './flags.js';
import { HttpError } from './problem.js';
import { getRawHost } from './route.js';

const LOOPBACK_HOSTS = ['127.0.0.1', '::1', 'localhost'];
const LOOPBACK_HOST_HEADERS = ['127.0.0.1', 'localhost', '[::1]'];
const MAX_HOST_NAME_LENGTH = 255;
const TLS_FLAGS = '--tls-cert, --tls-key and --client-ca';

/** Throws unless the flags keep unauthenticated strangers out, and tokens off the open network. */
export function checkListenFlags(flags: GatewayFlags): void {
  const { host, tokens, tlsCert, tlsKey, clientCa, behindTlsProxy } = flags;
  const hasTls = (tlsCert ?? tlsKey ?? clientCa) !== undefined;
  if (behindTlsProxy && (tokens === undefined || hasTls))
    throw usageError('--behind-tls-proxy: requires --tokens, and plain HTTP');
  if (hasTls) {
    if (tlsCert !== undefined && tlsKey !== undefined && (clientCa ?? tokens) !== undefined) return;
    throw usageError(`${TLS_FLAGS} must be given together. With --tokens, --client-ca is optional`);
  }
  if (LOOPBACK_HOSTS.includes(host) || behindTlsProxy) return;
  const loopback = `listen on one of ${LOOPBACK_HOSTS.join(', ')}`;
  if (tokens !== undefined)
    throw usageError(
      `--host ${host}: tokens would cross the network unencrypted`,
      `Add --tls-cert and --tls-key, or --behind-tls-proxy if a proxy provides HTTPS, or ${loopback}.`,
    );
  throw usageError(
    `--host ${host}: anyone who can reach this address could act with the gateway's identity`,
    `Add ${TLS_FLAGS}, or use --tokens with HTTPS, or ${loopback}.`,
  );
}

/** Throws if every local user would get the rights of `identity`, unless `--insecure` allows it. */
export function checkCallersAuthenticate(
  { tokens, clientCa, insecure }: GatewayFlags,
  identity: Identity | undefined,
): void {
  const authenticates = (tokens ?? clientCa) !== undefined;
  if (insecure && authenticates)
    throw usageError('--insecure: has no effect with --tokens or --client-ca', 'Remove it.');
  if (insecure || authenticates || identity === undefined) return;
  const { name, role } = identity.holder;
  throw usageError(
    `every user of this machine could act as ${name}, with the role ${role}`,
    'Run `kvctl gateway --tokens FOLDER` without --identity (see `kvctl token add --help`). If every local process may have these rights, as in a pod, add --insecure.',
  );
}

/**
 * Rejects a Host header that does not name the gateway. A page of another site can point its own
 * name at a local port (DNS rebinding). That attack fails anyway if the gateway has TLS or requires
 * tokens, so the header is then checked only if `--allow-host` is given.
 */
export function rejectOtherHosts(incoming: IncomingMessage, flags: GatewayFlags): void {
  const { allowHost, tlsCert, tokens } = flags;
  if ((tlsCert ?? tokens) !== undefined && allowHost.length === 0) return;
  // Any port is accepted, because a tunnel may end at another one.
  const name = getRawHost(incoming).replace(/:\d+$/, '').toLowerCase();
  if (LOOPBACK_HOST_HEADERS.includes(name) || allowHost.includes(name)) return;
  const accepted = [...LOOPBACK_HOST_HEADERS, ...allowHost].join(', ');
  throw new HttpError(
    'OTHER_SITE',
    `Host: must be one of ${accepted}, not "${name.slice(0, MAX_HOST_NAME_LENGTH)}"`,
    {
      advice:
        "Start the gateway with --allow-host NAME for each name that your clients use. A proxy must pass their Host header on, as with nginx's `proxy_set_header Host $http_host`.",
    },
  );
}

/** Rejects a request that a page of another site has made a browser send. */
export function rejectOtherOrigins(incoming: IncomingMessage, { tlsCert }: GatewayFlags): void {
  const { origin, 'sec-fetch-site': site } = incoming.headers;
  const host = getRawHost(incoming);
  // A proxy may provide HTTPS for a gateway that has none.
  const isOwnOrigin =
    origin === undefined ||
    origin === `https://${host}` ||
    (tlsCert === undefined && origin === `http://${host}`);
  // Browsers send no Origin for images and scripts, but they do send Sec-Fetch-Site.
  if (!isOwnOrigin || site === 'cross-site' || site === 'same-site')
    throw new HttpError('OTHER_SITE', 'Origin: pages of other sites cannot use the gateway');
}
