// The file that lists the bearer tokens with which HTTP clients act as one identity. It is
// `NAME.tokens`, beside the identity's certificate and key, which are in `NAME.pem` or the folder
// `NAME`. Each line has a token's SHA-256 hash and its time of creation. A token is random, so its
// hash needs neither a salt nor a slow function.

import { hash, randomBytes } from 'node:crypto';
import { existsSync, readFileSync } from 'node:fs';

export const TOKEN_FILE_SUFFIX = '.tokens';
/** Lets secret scanners recognize a token. */
export const TOKEN_PREFIX = 'quorate_';
const ID_LENGTH = 8;

export interface StoredToken {
  readonly hash: string;
  /** The start of the hash, by which people name the token. */
  readonly id: string;
  readonly createdAt: string;
}

export interface TokenFile {
  readonly lines: readonly string[];
  readonly tokens: readonly StoredToken[];
  /** The numbers of the lines that are neither a token, a comment nor empty. */
  readonly invalidLines: readonly number[];
}

export function hashToken(token: string): string {
  return hash('sha256', token);
}

/** Returns a new token, and its line for the file. */
export function createToken(): { token: string; id: string; line: string } {
  const token = `${TOKEN_PREFIX}${randomBytes(32).toString('hex')}`;
  const digest = hashToken(token);
  return {
    token,
    id: digest.slice(0, ID_LENGTH),
    line: `sha256:${digest} ${new Date().toISOString()}`,
  };
}

export function tokenFileOf(identityPath: string): string {
  return `${identityPath.replace(/(?:\.pem|[/\\]+)$/, '')}${TOKEN_FILE_SUFFIX}`;
}

export function identityPathOf(tokenFile: string): string {
  const stem = tokenFile.slice(0, -TOKEN_FILE_SUFFIX.length);
  return existsSync(`${stem}.pem`) || !existsSync(stem) ? `${stem}.pem` : stem;
}

/** A missing file has no tokens. Throws the system's error if the file cannot be read. */
export function readTokenFile(path: string): TokenFile {
  const lines = readText(path).split(/\r?\n/);
  const tokens: StoredToken[] = [];
  const invalidLines: number[] = [];
  for (const [index, line] of lines.entries()) {
    const [, digest, createdAt = ''] = /^\s*sha256:([\da-f]{64})(?:\s+(\S*).*)?$/.exec(line) ?? [];
    if (digest) tokens.push({ hash: digest, id: digest.slice(0, ID_LENGTH), createdAt });
    else if (!/^\s*(?:#|$)/.test(line)) invalidLines.push(index + 1);
  }
  return { lines, tokens, invalidLines };
}

function readText(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return '';
    throw error;
  }
}
