import { readFileSync, statSync } from 'node:fs';
import { join, resolve } from 'node:path';
import * as util from 'node:util';
import { invalidArgument } from '../../core/errors.js';
import { systemClock } from '../../io/ports/clock.js';
import { NODE_ROLE, type Holder } from './certificate.js';
import { parseIdentity, problemOf, type Identity } from './identity.js';

const MAX_FILE_BYTES = 256 * 1024;
/** What cert-manager and Vault write. */
const FOLDER_FILES = ['tls.key', 'tls.crt', 'ca.crt'] as const;
/** An identity in base64 looks like a path, but must not appear in an error. */
const ENCODED = /[\w+/=\s]{160}/;

/**
 * An identity file, a folder or PEM text, and the last good identity in it. A file can be replaced
 * at any time. While it is missing, half-written or invalid, the identity before it stays in use.
 */
export class IdentitySource {
  /** Names the source in messages. */
  readonly label: string;
  readonly #path: string | undefined;
  #text: string;
  /** Has the private key, so it must not show when this object is printed. */
  #identity: Identity;
  #problem: string | undefined;

  /** Throws INVALID_ARGUMENT. Does not check dates: the other side's clock decides on them. */
  constructor(given: string) {
    const isText = given.includes('-----');
    this.label = isText || ENCODED.test(given) ? 'the given text' : given;
    this.#path = isText ? undefined : resolve(given);
    try {
      this.#text = this.#path === undefined ? given.replaceAll('\\n', '\n') : readPem(this.#path);
      this.#identity = parseIdentity(this.#text);
    } catch (error) {
      throw invalidArgument('identity', `${this.label}: ${(error as Error).message}`);
    }
  }

  get identity(): Identity {
    return this.#identity;
  }

  /** The path or the text, from which another source can be made. */
  get given(): string {
    return this.#path ?? this.#text;
  }

  /** Why the last {@link refresh} could not take what is in the file. */
  get problem(): string | undefined {
    return this.#problem;
  }

  /** Reads the file again. Returns the same object as before unless it took a new identity. */
  refresh(): Identity {
    try {
      const text = this.#path === undefined ? this.#text : readPem(this.#path);
      if (text !== this.#text) this.#take(text);
      this.#problem = undefined;
    } catch (error) {
      this.#problem = (error as Error).message;
    }
    return this.#identity;
  }

  /** The file with the private key, if other users of this machine may read it. */
  exposedFile(): string | undefined {
    if (this.#path === undefined || process.platform === 'win32') return undefined;
    const file = statSync(this.#path).isDirectory()
      ? join(this.#path, FOLDER_FILES[0])
      : this.#path;
    const { mode, uid, gid } = statSync(file);
    // Kubernetes mounts secrets as root's, so a process can read them only through its group.
    const needsGroup = uid !== process.geteuid?.() && process.getgroups?.().includes(gid) === true;
    return (mode & (needsGroup ? 0o004 : 0o044)) === 0 ? undefined : file;
  }

  #take(text: string): void {
    const next = parseIdentity(text);
    const [was, is] = [whoIs(this.#identity.holder), whoIs(next.holder)];
    const problem =
      was === is ? problemOf(next, systemClock.wallMs()) : `it belongs to ${is}, not to ${was}`;
    if (problem !== undefined) throw new Error(problem);
    this.#text = text;
    this.#identity = next;
  }
}

/** What must stay the same when a file is replaced. A client may get another role. */
function whoIs({ role, name, cluster }: Holder): string {
  return `${role === NODE_ROLE ? 'node' : 'client'} ${name} of cluster ${cluster}`;
}

/** The text of a file, or of the three files of a folder. Its errors do not repeat the path. */
export function readPem(path: string): string {
  let what = 'it';
  try {
    if (!statSync(path).isDirectory()) return readSmallFile(path);
    return FOLDER_FILES.map((name) => {
      what = `it is a folder, and its ${name}`;
      return readSmallFile(join(path, name));
    }).join('\n');
  } catch (cause) {
    const { errno = 0, code, message } = cause as NodeJS.ErrnoException;
    // Bun and Deno lack this function, and could not load a module that imports it by name.
    const why = util.getSystemErrorMap?.().get(errno)?.[1] ?? code ?? message;
    throw new Error(`${what} cannot be read: ${why}`, { cause });
  }
}

function readSmallFile(path: string): string {
  const stats = statSync(path);
  // Reading a pipe could block the process for ever.
  if (!stats.isFile()) throw new Error('not a regular file');
  if (stats.size > MAX_FILE_BYTES) throw new Error(`larger than ${MAX_FILE_BYTES / 1024} KiB`);
  const bytes = readFileSync(path);
  // Windows PowerShell writes UTF-16 with a byte order mark.
  return bytes.toString(bytes[0] === 0xff && bytes[1] === 0xfe ? 'utf16le' : 'utf8');
}
