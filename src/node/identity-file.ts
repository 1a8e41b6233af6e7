// Resolves and opens the `identity` setting, which names a PEM file with a TLS key and certificate.
// The setting is either a path or the name of a "context": a file saved as `~/.quorate/NAME.pem`.

import { existsSync } from 'node:fs';
import { homedir } from 'node:os';
import { dirname, join } from 'node:path';
import { KvError } from '../core/errors.js';
import { IdentitySource } from '../wire/tls/identity-source.js';
import { refuseUrl } from './paths.js';

function contexts(): string {
  try {
    return join(homedir(), '.quorate');
  } catch {
    // The user of a container may have no home folder.
    return '/.quorate';
  }
}

/**
 * Returns the path of a context: `prod` maps to `~/.quorate/prod.pem`. Returns undefined if the
 * argument is not a valid context name.
 */
export function contextFile(given: string): string | undefined {
  const isName = /^[\w.-]{1,64}$/.test(given) && !given.endsWith('.pem');
  return isName ? join(contexts(), `${given}.pem`) : undefined;
}

/**
 * Returns the file to open. A context takes precedence over `./prod`, which is usually the folder
 * that `kvctl cert init prod` created.
 */
function resolveIdentity(given: string): string {
  const context = contextFile(given);
  return context === undefined || (existsSync(given) && !existsSync(context)) ? given : context;
}

/**
 * Opens the identity file. A key that other users can read is rejected only in the contexts folder.
 * It is allowed elsewhere, because Kubernetes mounts secrets that way.
 */
export function openIdentityFile(given: string, refusal = invalid): IdentitySource {
  refuseUrl('identity', given);
  const source = new IdentitySource(resolveIdentity(given));
  const file = source.exposedFile();
  if (file === undefined || dirname(file) !== contexts()) return source;
  throw refusal(
    `identity: other users can read the private key in ${file}`,
    `Run: chmod 600 ${file}`,
  );
}

function invalid(message: string, advice: string): Error {
  return new KvError('INVALID_ARGUMENT', message, { advice });
}
