// The identities that a gateway acts as. Each has its own connection to the cluster, so the nodes
// enforce its rights as they do for any application.
//
// With `--tokens`, an HTTP client sends a bearer token, which selects an identity (a certificate
// and its key). The folder has a token file for each identity, which lists the hashes of its
// tokens. Without `--tokens`, all HTTP clients share the gateway's own identity.

import { readdirSync, statSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { viewOf } from '../../src/client/internal.js';
import { messageOf, type KvError } from '../../src/core/errors.js';
import {
  bytesCodec,
  connect,
  createClient,
  type Codec,
  type Kv,
  type MemberView,
} from '../../src/index.js';
import type { CertificateHolder } from '../../src/wire/tls/certificate.js';
import type { IdentitySource } from '../../src/wire/tls/identity-source.js';
import { toClientOptions } from '../options/connection.js';
import { openIdentity, type Settings } from '../options/settings.js';
import { usageError } from '../output/failure.js';
import type { GatewayLog } from './gateway-log.js';
import { Usage } from './admission.js';
import { HttpError } from './problem.js';
import {
  hashToken,
  identityPathOf,
  readTokenFile,
  TOKEN_FILE_SUFFIX,
  TOKEN_PREFIX,
  type StoredToken,
} from './token-file.js';

/** Small Buffers come from a pool, which is cheaper than allocating a Uint8Array for each value. */
const POOLED_BYTES: Codec<Uint8Array> = { ...bytesCodec, decode: (bytes) => Buffer.from(bytes) };

/**
 * One identity's connection to the cluster, shared by all HTTP clients that act as the identity.
 */
export class IdentityClient {
  readonly kv: Kv<Uint8Array>;
  readonly name: string;
  /** How much of the gateway's limits the identity's requests hold. */
  readonly usage = new Usage();
  /** Set while the nodes are known to reject the identity. */
  rejection: KvError | undefined;
  /**
   * Is aborted when the nodes begin to reject the identity, which ends the watches and waits of its
   * tokens. It is then replaced by a new controller.
   */
  nextRejection = new AbortController();
  /** The holder of the certificate with which the connection began. */
  readonly #holder: CertificateHolder | undefined;

  constructor(
    kv: Kv<Uint8Array>,
    readonly source: IdentitySource | undefined,
  ) {
    this.#holder = source?.identity.holder;
    this.name = this.#holder?.name ?? 'anonymous';
    // `isIndependent` tells the SDK that calls come from separate callers, and need not keep their
    // order.
    this.kv = viewOf(kv).withCodec(POOLED_BYTES).withPlan({ isIndependent: true }).toKv();
  }

  /**
   * Whether this connection has the rights that the given identity grants. Nodes read a certificate
   * only at the handshake, so different rights need a new connection.
   */
  hasRightsOf({ identity: { holder } }: IdentitySource): boolean {
    const own = this.#holder;
    return own?.name === holder.name && own.role === holder.role && own.cluster === holder.cluster;
  }

  /** Empty until a node has accepted the identity. */
  get members(): readonly MemberView[] {
    return viewOf(this.kv).connection.hasConnected ? this.kv.cluster().members : [];
  }

  get isConnected(): boolean {
    return this.members.some(({ connected }) => connected);
  }

  describeUnreachable(): string {
    return viewOf(this.kv).connection.describeUnreachable();
  }
}

/** What an `Authorization` header gives access to. */
export interface Credential {
  readonly client: IdentityClient;
  /** Is aborted when the token is removed, or when its identity is replaced or becomes unusable. */
  readonly removed: AbortController;
}

export interface Clients {
  readonly all: readonly IdentityClient[];
  /**
   * How many token files the last refresh could not read. It is at least 1 if their folder could
   * not be listed.
   */
  readonly unreadableFiles: number;
  /** Throws an HttpError if the header gives no access. */
  authenticate(authorization: string | undefined): Credential;
  /** Reloads the token files and their identities. It never throws. */
  refresh(): void;
}

/**
 * Connects each identity that has tokens in `folder`, and throws if the folder cannot be read.
 * Without a folder, connects only the gateway's own identity, and throws if no node responds.
 */
export async function connectClients(
  settings: Settings,
  folder: string | undefined,
  log: GatewayLog,
): Promise<Clients> {
  const options = toClientOptions(settings);
  if (folder !== undefined) {
    const clients = new TokenClients(folder, options, log);
    // An identity that cannot connect keeps trying, and must not hold up the others.
    await Promise.any(
      clients.all.map(({ kv }) => viewOf(kv).connection.waitUntilConnected(settings.timeoutMs)),
    ).catch(() => {});
    return clients;
  }
  const kv = await connect({ ...options, codec: bytesCodec, connectTimeoutMs: settings.timeoutMs });
  const credential = {
    client: new IdentityClient(kv, settings.identity),
    removed: new AbortController(),
  };
  return {
    all: [credential.client],
    unreadableFiles: 0,
    authenticate(authorization) {
      // Only a gateway's token is an error. Any other authorization may be meant for a proxy.
      if (!authorization?.includes(TOKEN_PREFIX)) return credential;
      throw new HttpError('INVALID_TOKEN', 'Authorization: this gateway takes no tokens', {
        advice:
          "Start it with --tokens. Until then, it cannot limit a client to its token's rights.",
      });
    },
    refresh() {},
  };
}

interface LoadedTokens {
  /**
   * The identity that the tokens stand for. While the token file or the identity cannot be used, it
   * is the error that their requests get.
   */
  readonly owner: IdentityClient | HttpError;
  readonly tokens: readonly StoredToken[];
}

/** The identities that have tokens in a folder. */
class TokenClients implements Clients {
  all: readonly IdentityClient[] = [];
  unreadableFiles = 0;
  /** The contents of each token file, by file name. */
  readonly #files = new Map<string, LoadedTokens>();
  /** The usable tokens, by hash. */
  readonly #credentials = new Map<string, Credential>();
  /** The owner of each listed token, by hash. It is undefined if several files list the token. */
  readonly #owners = new Map<string, LoadedTokens['owner'] | undefined>();
  #folderModifiedMs: number | undefined;
  /** The problems of the last refresh, which have been logged. */
  #problems = new Set<string>();

  constructor(
    private readonly folder: string,
    private readonly options: ReturnType<typeof toClientOptions>,
    private readonly log: GatewayLog,
  ) {
    try {
      readdirSync(folder);
    } catch (error) {
      throw usageError(`--tokens: must be a folder that can be read: ${messageOf(error)}`);
    }
    this.refresh();
  }

  authenticate(authorization: string | undefined): Credential {
    const token = /^bearer +(\S+)$/i.exec(authorization ?? '')?.[1];
    if (token === undefined)
      throw new HttpError('INVALID_TOKEN', 'Authorization: must be "Bearer TOKEN"');
    const hash = hashToken(token);
    // An unknown token may have just been added. Reloading now lets a script use a token as soon as
    // `kvctl token add` has returned.
    if (!this.#credentials.has(hash) && this.#readFolderTime() !== this.#folderModifiedMs)
      this.refresh();
    const credential = this.#credentials.get(hash);
    if (credential !== undefined) return credential;
    throw this.#explainRefusal(hash);
  }

  /** Returns the error for a token that has no credential, or whose credential has just ended. */
  #explainRefusal(hash: string): HttpError {
    const owner = this.#owners.get(hash);
    if (owner instanceof IdentityClient)
      return new HttpError('UNAVAILABLE', "the token's identity was replaced", {
        advice: 'Send the request again. It then has the rights of the new identity.',
      });
    return (
      owner ?? new HttpError('INVALID_TOKEN', 'Authorization: the token is unknown, or was removed')
    );
  }

  refresh(): void {
    const problems = new Set<string>();
    this.#folderModifiedMs = this.#readFolderTime();
    this.unreadableFiles = 0;
    // Known files are read even if the folder cannot be listed.
    const names = new Set(this.#files.keys());
    let isListed = true;
    try {
      for (const name of readdirSync(this.folder))
        if (name.endsWith(TOKEN_FILE_SUFFIX)) names.add(name);
    } catch (error) {
      isListed = false;
      problems.add(messageOf(error));
    }
    for (const name of names) this.#loadFile(name, problems);
    // A folder that cannot be listed counts as at least one unreadable file.
    if (!isListed) this.unreadableFiles ||= 1;
    if (this.#files.size === 0 && this.unreadableFiles === 0)
      problems.add(`no identity in ${this.folder} has a token; see \`kvctl token add\``);
    this.#indexTokens(problems);
    for (const problem of problems)
      if (!this.#problems.has(problem)) this.log.write('error', 'gateway.file-invalid', problem);
    this.#problems = problems;
  }

  #readFolderTime(): number | undefined {
    try {
      return statSync(this.folder).mtimeMs;
    } catch {
      return undefined;
    }
  }

  /** Reloads one token file and its identity, and logs any change. */
  #loadFile(name: string, problems: Set<string>): void {
    const path = join(this.folder, name);
    // `known` and `previous` are from the last refresh. `current` has the file's tokens now, and is
    // undefined if the file cannot be read.
    const known = this.#files.get(name);
    const previous = known?.owner instanceof IdentityClient ? known.owner : undefined;
    const current = readTokens(path, problems);
    const tokens = current ?? known?.tokens ?? [];
    let owner: LoadedTokens['owner'] | undefined;
    if (current === undefined) {
      this.unreadableFiles++;
      // Any token may have been removed from the unreadable file, so none is accepted. The error is
      // retryable, because the other tokens will work again.
      owner = new HttpError(
        'UNAVAILABLE',
        "the token's file cannot be read; see the gateway's log",
      );
    } else if (tokens.length > 0) owner = this.#findOwner(identityPathOf(path), previous, problems);
    const client = owner instanceof IdentityClient ? owner : undefined;
    const identity = (client ?? previous)?.name;
    if (
      current !== undefined &&
      identity !== undefined &&
      (client !== previous || !isDeepStrictEqual(tokens, known?.tokens))
    ) {
      const ids = client ? tokens.map(({ id }) => id) : [];
      const message = `the tokens of ${identity} are: ${ids.join(', ') || 'none'}`;
      this.log.write('info', 'gateway.tokens', message, { identity, ids });
    }
    if (owner) this.#files.set(name, { owner, tokens });
    else this.#files.delete(name);
    // Close the replaced connection only after `#indexTokens` has ended its watches and waits, so
    // that they report the real cause instead of a closed connection.
    if (previous && previous !== client) setImmediate(() => void previous.kv.close());
  }

  /**
   * Returns the connection for the identity at `path`, or the error for its tokens if the identity
   * cannot be loaded. `current` is kept as long as the identity grants the same rights.
   */
  #findOwner(
    path: string,
    current: IdentityClient | undefined,
    problems: Set<string>,
  ): IdentityClient | HttpError {
    // The identity file that `current` was loaded from, unless the path has changed. If it cannot
    // be reloaded, `refresh` sets its `problem`, and keeps the previous contents.
    const known = current?.source?.pathOrPem === resolve(path) ? current.source : undefined;
    known?.refresh();
    try {
      const source = known && known.problem === undefined ? known : openIdentity(path);
      if (!known || !current?.hasRightsOf(source)) return this.#connect(source);
      if (known.problem !== undefined)
        problems.add(`${path}: ${known.problem}; its previous contents stay in use`);
      return current;
    } catch (error) {
      problems.add(`${messageOf(error)}; its tokens are refused`);
      // A file that exists may be half-written, so its clients should try again.
      return mayExist(path)
        ? new HttpError(
            'UNAVAILABLE',
            "the token's identity cannot be loaded; see the gateway's log",
          )
        : new HttpError('INVALID_TOKEN', "Authorization: the token's identity was removed");
    }
  }

  #connect(source: IdentitySource): IdentityClient {
    const kv = createClient({ ...this.options, codec: bytesCodec, identity: source.pathOrPem });
    // This starts to connect.
    viewOf(kv).connection.checkOpen();
    return new IdentityClient(kv, source);
  }

  /** Rebuilds the lookups from `#files`, and aborts the credentials that have lost their owner. */
  #indexTokens(problems: Set<string>): void {
    const owners = this.#owners;
    owners.clear();
    for (const [name, { owner, tokens }] of this.#files)
      for (const hash of new Set(tokens.map((token) => token.hash))) {
        if (owners.has(hash))
          problems.add(`a token in ${name} is rejected, because another identity has it too`);
        owners.set(hash, owners.has(hash) ? undefined : owner);
      }
    for (const [hash, credential] of this.#credentials) {
      if (owners.get(hash) === credential.client) continue;
      credential.removed.abort(this.#explainRefusal(hash));
      this.#credentials.delete(hash);
    }
    for (const [hash, client] of owners)
      if (client instanceof IdentityClient && !this.#credentials.has(hash))
        this.#credentials.set(hash, { client, removed: new AbortController() });
    this.all = Array.from(this.#files.values(), ({ owner }) => owner).filter(
      (owner) => owner instanceof IdentityClient,
    );
  }
}

/**
 * Returns false only if the file is known to be absent. `existsSync` also returns false for a
 * failing disk or a lack of permissions.
 */
function mayExist(path: string): boolean {
  try {
    return statSync(path, { throwIfNoEntry: false }) !== undefined;
  } catch {
    return true;
  }
}

/** Returns undefined if the file exists but cannot be read. */
function readTokens(path: string, problems: Set<string>): readonly StoredToken[] | undefined {
  try {
    const { tokens, invalidLines } = readTokenFile(path);
    if (invalidLines.length > 0)
      problems.add(`${path}: line ${invalidLines.join(', ')} is not the hash of a token`);
    return tokens;
  } catch (error) {
    problems.add(
      `${path} cannot be read, so its tokens are refused: ${messageOf(error)}. Check its owner, group and mode`,
    );
    return undefined;
  }
}
