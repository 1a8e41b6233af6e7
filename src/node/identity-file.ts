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

/** `prod` means `~/.quorate/prod.pem`. Undefined if `given` cannot be the name of a context. */
export function contextFile(given: string): string | undefined {
  const isName = /^[\w.-]{1,64}$/.test(given) && !given.endsWith('.pem');
  return isName ? join(contexts(), `${given}.pem`) : undefined;
}

/** A context wins over `./prod`, which is usually the folder that `kvctl cert init prod` has made. */
function resolveIdentity(given: string): string {
  const context = contextFile(given);
  return context === undefined || (existsSync(given) && !existsSync(context)) ? given : context;
}

/**
 * Opens what the setting `identity` names. A key that others can read is refused only among the contexts:
 * Kubernetes mounts secrets that way.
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
