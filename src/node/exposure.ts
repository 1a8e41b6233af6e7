// Startup checks and warnings about who can access a node. A node with an identity (its TLS key and
// certificate) authenticates its callers. Without one, anyone who can reach the node can read and
// write.

import { existsSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { KvError } from '../core/errors.js';
import { systemClock } from '../io/ports/clock.js';
import type { Log } from '../io/ports/log.js';
import { syncFolder } from '../io/sync-folder.js';
import { systemTimers, type CancelTimer } from '../io/ports/timers.js';
import type { IdentityReport } from '../wire/messages/reports.js';
import { LOOPBACK, resolveAddresses } from '../wire/server/listen.js';
import type { IdentitySource } from '../wire/tls/identity-source.js';
import { checkNodeIdentity } from '../wire/tls/node-security.js';

/** The settings that decide who can use a node. */
export interface ExposureOptions {
  readonly cluster: string;
  readonly node: string;
  readonly listen: { readonly host: string; readonly port: number };
  /** The data folder. It is created if missing. */
  readonly data: string;
  /**
   * If set, the node accepts only TLS connections from identities of its cluster, unless `insecure`
   * is set.
   */
  readonly identity?: IdentitySource | undefined;
  /** Accepts connections without TLS from anywhere, and a key that other users can read. */
  readonly insecure?: boolean;
}

/**
 * The file that marks a data folder as having been started with an identity. It is not a store
 * entry, because it must survive when a damaged store is moved away. LevelDB and earlier releases
 * ignore it.
 */
const MARKER_FILE_NAME = 'had-identity';
const WARN_EVERY_MS = 3_600_000;
const ADVICE =
  'Give --identity (kvctl cert init makes one), or --insecure to let anyone who can reach it read and write. In the environment, they are QUORATE_IDENTITY and QUORATE_INSECURE=true; for startNode, the options identity and insecure.';
/** In earlier versions of Node.js, an unauthenticated client can crash a TLS server. */
const MIN_SAFE_NODE_JS_VERSION = '20.20.2';

/**
 * Throws INVALID_ARGUMENT if the identity is not this node's. Unless `insecure` is set, it also
 * throws if strangers could use the node:
 *
 * - With an identity: other users can read its key. The node will not reload such a key either.
 * - Without one: it listens beyond loopback, or had an identity before.
 */
export async function checkExposure(options: ExposureOptions): Promise<void> {
  const { identity, insecure, data, listen } = options;
  if (identity !== undefined) checkNodeIdentity(identity, options, systemClock.wallMs());
  if (insecure === true) return;
  if (identity !== undefined) return identity.requirePrivateKey();
  if (existsSync(join(data, MARKER_FILE_NAME)))
    throw missingIdentityError(`${data} was started with one before`);
  const address = `${listen.host}:${listen.port}`;
  if ((await resolveAddresses(address)).some((ip) => !LOOPBACK.test(ip)))
    throw missingIdentityError(`the node would listen on ${address}, which is open to the network`);
}

function missingIdentityError(reason: string): KvError {
  return new KvError('INVALID_ARGUMENT', `identity: missing, but ${reason}`, { advice: ADVICE });
}

/**
 * Writes the marker file, so that omitting the identity by mistake cannot later disable
 * authentication. Throws STORE_FAILED.
 */
export async function writeIdentityMarker({ identity, data }: ExposureOptions): Promise<void> {
  const markerPath = join(data, MARKER_FILE_NAME);
  if (identity === undefined || existsSync(markerPath)) return;
  try {
    await writeFile(markerPath, '', { flush: true });
    await syncFolder(data);
  } catch (cause) {
    throw new KvError('STORE_FAILED', `cannot write ${markerPath}: ${(cause as Error).message}`, {
      cause,
    });
  }
}

/** Builds the security section of the status for a node without an identity. */
export function reportWithoutIdentity({ insecure = false }: ExposureOptions): IdentityReport {
  return {
    // Without TLS, all fields but `insecure` have their empty values.
    tls: false,
    issuedAtMs: 0,
    renewedAtMs: 0,
    insecure,
    stale: '',
    certificates: [],
    plainClients: [],
  };
}

/**
 * Logs the node's security weaknesses. The warning about unauthenticated access repeats every hour
 * until the returned function is called.
 */
export function warnOfExposure(
  options: ExposureOptions,
  report: IdentityReport,
  log: Log,
): CancelTimer {
  const { identity, listen } = options;
  const file = identity?.findExposedKeyFile();
  if (file !== undefined)
    log.warn({ event: 'identity.exposed' }, `other users can read the private key in ${file}`);
  if (
    report.tls &&
    process.versions.node.localeCompare(MIN_SAFE_NODE_JS_VERSION, 'en', { numeric: true }) < 0
  ) {
    log.warn(
      { event: 'node.insecure' },
      `unauthenticated clients can crash Node.js ${process.versions.node} through TLS. Use ${MIN_SAFE_NODE_JS_VERSION} or later`,
    );
  }
  if (!report.insecure) return () => {};
  const warning = `started with --insecure: anyone who can reach ${listen.host}:${listen.port} can read and write`;
  log.warn({ event: 'node.insecure' }, warning);
  return systemTimers.every(WARN_EVERY_MS, () => log.warn({ event: 'node.insecure' }, warning));
}
