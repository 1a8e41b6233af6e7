// Resolves and opens the `identity` setting, which names a PEM file with a TLS key and certificate.
// The setting is either a path or the name of a "context": a file saved as `~/.quorate/NAME.pem`.

import { existsSync } from 'node:fs';
import { homedir } from 'node:os';
import { dirname, join } from 'node:path';
import { KvError } from '../core/errors.js';
import { IdentitySource } from '../wire/tls/identity-source.js';
import { checkLocalPath } from './paths.js';

function contextsFolder(): string {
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
export function contextFile(nameOrPath: string): string | undefined {
  const isName = /^[\w.-]{1,64}$/.test(nameOrPath) && !nameOrPath.endsWith('.pem');
  return isName ? join(contextsFolder(), `${nameOrPath}.pem`) : undefined;
}

/**
 * Returns the file to open. For the argument `prod`, the context `~/.quorate/prod.pem` takes
 * precedence over the path `./prod`, which is usually the folder that `kvctl cert init prod`
 * created.
 */
function resolveIdentity(nameOrPath: string): string {
  const context = contextFile(nameOrPath);
  return context === undefined || (existsSync(nameOrPath) && !existsSync(context))
    ? nameOrPath
    : context;
}

/**
 * Opens the identity file. A key that other users can read is rejected in the contexts folder.
 * Elsewhere, clients may use it, and `checkExposure` decides for a node.
 */
export function openIdentityFile(
  nameOrPath: string,
  createError = invalidArgumentError,
): IdentitySource {
  checkLocalPath('identity', nameOrPath);
  const source = new IdentitySource(resolveIdentity(nameOrPath));
  const file = source.findExposedKeyFile();
  if (file === undefined || dirname(file) !== contextsFolder()) return source;
  throw createError(
    `identity: other users can read the private key in ${file}`,
    `Run: chmod 600 ${file}`,
  );
}

function invalidArgumentError(message: string, advice: string): Error {
  return new KvError('INVALID_ARGUMENT', message, { advice });
}
