import { readFileSync, statSync } from 'node:fs';
import { join, resolve } from 'node:path';
import * as util from 'node:util';
import { invalidArgument, KvError } from '../../core/errors.js';
import { systemClock } from '../../io/ports/clock.js';
import { NODE_ROLE, type CertificateHolder } from './certificate.js';
import { parseIdentity, findIdentityProblem, type Identity } from './identity.js';

const MAX_FILE_BYTES = 256 * 1024;
/** The files that cert-manager and Vault write to a folder. */
const FOLDER_FILES = ['tls.key', 'tls.crt', 'ca.crt'] as const;
/**
 * Matches a long run of base64, which suggests that an encoded identity was passed instead of a
 * path. It contains a private key, so it must never appear in an error message.
 */
const BASE64_IDENTITY = /[\w+/=\s]{160}/;

/**
 * Loads a TLS identity (private key, certificate and CAs) from a file, a folder or PEM text, and
 * reloads it on request. A file can be replaced at any time. While it is missing, half-written or
 * invalid, the last valid identity stays in use.
 */
export class IdentitySource {
  /** Names the source in messages. */
  readonly label: string;
  readonly #path: string | undefined;
  #text: string;
  /** Contains the private key, so it must not appear when this object is printed. */
  #identity: Identity;
  #problem: string | undefined;
  #requiresPrivateKey = false;

  /**
   * Throws INVALID_ARGUMENT if the identity cannot be loaded. Dates are not checked, because the
   * other side's clock determines whether they are valid.
   */
  constructor(pathOrPem: string) {
    // PEM text has `-----BEGIN` lines. In an environment variable, its line breaks may be escaped.
    const isText = pathOrPem.includes('-----');
    this.label = isText || BASE64_IDENTITY.test(pathOrPem) ? 'the given text' : pathOrPem;
    this.#path = isText ? undefined : resolve(pathOrPem);
    try {
      this.#text =
        this.#path === undefined ? pathOrPem.replaceAll('\\n', '\n') : readPem(this.#path);
      this.#identity = parseIdentity(this.#text);
    } catch (error) {
      throw invalidArgument('identity', `${this.label}: ${(error as Error).message}`);
    }
  }

  get identity(): Identity {
    return this.#identity;
  }

  /** The path or PEM text, from which an equivalent source can be created. */
  get pathOrPem(): string {
    return this.#path ?? this.#text;
  }

  /** Why the last {@link refresh} could not load the file, or undefined if it could. */
  get problem(): string | undefined {
    return this.#problem;
  }

  /** Reads the file again. Returns the same object as before unless a new identity was loaded. */
  refresh(): Identity {
    try {
      const text = this.#path === undefined ? this.#text : readPem(this.#path);
      const exposedFile = this.#requiresPrivateKey ? this.findExposedKeyFile() : undefined;
      if (exposedFile !== undefined)
        throw new Error(`other users can read the private key (run: chmod 600 ${exposedFile})`);
      if (text !== this.#text) this.#load(text);
      this.#problem = undefined;
    } catch (error) {
      this.#problem = (error as Error).message;
    }
    return this.#identity;
  }

  /**
   * Throws INVALID_ARGUMENT if other users can read the private key. From then on, {@link refresh}
   * treats such a file as invalid.
   */
  requirePrivateKey(): void {
    this.#requiresPrivateKey = true;
    const file = this.findExposedKeyFile();
    if (file === undefined) return;
    const message = `identity: other users can read the private key in ${file}`;
    throw new KvError('INVALID_ARGUMENT', message, {
      advice: `Run \`chmod 600 ${file}\`, and let the user who runs this process own the file. For a Kubernetes Secret, set the volume's defaultMode to 0440, and give the pod an fsGroup.`,
    });
  }

  /**
   * Returns the path of the private key's file if other users of this machine can read it. Windows
   * has no such modes, and its access lists are not checked.
   */
  findExposedKeyFile(): string | undefined {
    if (this.#path === undefined || process.platform === 'win32') return undefined;
    const file = statSync(this.#path).isDirectory()
      ? join(this.#path, FOLDER_FILES[0])
      : this.#path;
    const { mode, uid, gid } = statSync(file);
    // 0o004 is read permission for everyone, and 0o044 adds the group. The group's bit is how a
    // file's owner hands it to this process: Kubernetes mounts a secret as root's, with the pod's
    // group, and systemd adds an access list to a credential, whose mask shows as that bit.
    const isOwnGroup = process.getgroups?.().includes(gid) === true;
    const isHandedOver =
      uid === 0 ? gid === 0 || isOwnGroup : uid !== process.geteuid?.() && isOwnGroup;
    return (mode & (isHandedOver ? 0o004 : 0o044)) === 0 ? undefined : file;
  }

  /** Switches to the identity in `text`. Throws if it is invalid, or belongs to someone else. */
  #load(text: string): void {
    const next = parseIdentity(text);
    const [previousHolder, nextHolder] = [
      describeHolder(this.#identity.holder),
      describeHolder(next.holder),
    ];
    const problem =
      previousHolder === nextHolder
        ? findIdentityProblem(next, systemClock.wallMs())
        : `it belongs to ${nextHolder}, not to ${previousHolder}`;
    if (problem !== undefined) throw new Error(problem);
    this.#text = text;
    this.#identity = next;
  }
}

/**
 * Describes the parts of an identity that must not change when its file is replaced. A client's
 * role may change.
 */
function describeHolder({ role, name, cluster }: CertificateHolder): string {
  return `${role === NODE_ROLE ? 'node' : 'client'} ${name} of cluster ${cluster}`;
}

/**
 * Reads a PEM file, or concatenates the three files of a folder. Its errors do not include the
 * path.
 */
export function readPem(path: string): string {
  let errorSubject = 'it';
  try {
    if (!statSync(path).isDirectory()) return readSmallFile(path);
    return FOLDER_FILES.map((name) => {
      errorSubject = `it is a folder, and its ${name}`;
      return readSmallFile(join(path, name));
    }).join('\n');
  } catch (cause) {
    const { errno = 0, code, message } = cause as NodeJS.ErrnoException;
    // Bun and Deno lack this function, and could not load a module that imported it by name.
    const reason = util.getSystemErrorMap?.().get(errno)?.[1] ?? code ?? message;
    throw new Error(`${errorSubject} cannot be read: ${reason}`, { cause });
  }
}

function readSmallFile(path: string): string {
  const stats = statSync(path);
  // Reading a pipe could block the process forever.
  if (!stats.isFile()) throw new Error('not a regular file');
  if (stats.size > MAX_FILE_BYTES) throw new Error(`larger than ${MAX_FILE_BYTES / 1024} KiB`);
  const bytes = readFileSync(path);
  // Windows PowerShell writes UTF-16 with a byte order mark.
  return bytes.toString(bytes[0] === 0xff && bytes[1] === 0xfe ? 'utf16le' : 'utf8');
}
