// The identities that a gateway acts as. Each has its own connection to the cluster, so the nodes
// enforce its rights as they do for any application.

import { readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { bytesCodec, type Codec } from '../../../src/client/api/codecs/codec.js';
import { connectionOf } from '../../../src/client/connect-through.js';
import { viewOf } from '../../../src/client/keys/view.js';
import { messageOf, type KvError } from '../../../src/core/errors.js';
import { connect, createClient, type Kv, type MemberView } from '../../../src/index.js';
import type { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { toClientOptions } from '../../options/connection.js';
import { openIdentity, type Settings } from '../../options/settings.js';
import { usageError } from '../../output/failure.js';
import type { GatewayLog } from './gateway-log.js';
import { Usage } from './load.js';
import { HttpError } from './problem.js';
import {
  hashToken,
  identityPathOf,
  readTokenFile,
  TOKEN_FILE_SUFFIX,
  TOKEN_PREFIX,
} from './token-file.js';

/** Small Buffers come from a pool, which is cheaper than allocating a Uint8Array for each value. */
const POOLED_BYTES: Codec<Uint8Array> = { ...bytesCodec, decode: (bytes) => Buffer.from(bytes) };

/** One identity, and all HTTP clients that act as it. */
export class Client {
  readonly kv: Kv<Uint8Array>;
  readonly name: string;
  readonly usage = new Usage();
  /** Set while the nodes are known to reject the identity. */
  rejection: KvError | undefined;

  constructor(
    kv: Kv<Uint8Array>,
    readonly source: IdentitySource | undefined,
  ) {
    this.name = source?.identity.holder.name ?? 'anonymous';
    this.kv = viewOf(kv).withCodec(POOLED_BYTES).withPlan({ isIndependent: true }).toKv();
  }

  /** Empty until a node has accepted the identity. */
  get members(): readonly MemberView[] {
    return connectionOf(this.kv).hasConnected ? this.kv.cluster().members : [];
  }

  get isConnected(): boolean {
    return this.members.some(({ connected }) => connected);
  }

  describeUnreachable(): string {
    return connectionOf(this.kv).describeUnreachable();
  }
}

/** What an `Authorization` header gives access to. */
export interface Credential {
  readonly client: Client;
  /** Fires when its token is removed. */
  readonly removed: AbortController;
}

export interface Clients {
  readonly all: readonly Client[];
  /** Throws an HttpError if the header gives no access. */
  authenticate(authorization: string | undefined): Credential;
  /** Applies the changes of the files. It never throws. */
  refresh(): void;
}

/** Throws if the folder of tokens cannot be read or, without one, if no node responds. */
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
      clients.all.map(({ kv }) => connectionOf(kv).waitUntilConnected(settings.timeoutMs)),
    ).catch(() => {});
    return clients;
  }
  const kv = await connect({ ...options, codec: bytesCodec, connectTimeoutMs: settings.timeoutMs });
  const credential = {
    client: new Client(kv, settings.identity),
    removed: new AbortController(),
  };
  return {
    all: [credential.client],
    authenticate(authorization) {
      // Other values may be meant for a proxy.
      if (!authorization?.includes(TOKEN_PREFIX)) return credential;
      throw new HttpError('INVALID_TOKEN', 'Authorization: this gateway takes no tokens', {
        advice:
          "Start it with --tokens. Until then, it cannot limit a client to its token's rights.",
      });
    },
    refresh() {},
  };
}

/** The identities that have tokens in a folder. */
class TokenClients implements Clients {
  all: readonly Client[] = [];
  /** By the name of the token file. */
  readonly #files = new Map<string, { readonly client: Client; hashes: readonly string[] }>();
  /** By the hash of the token. */
  readonly #credentials = new Map<string, Credential>();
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
    // This lets a script use a token as soon as `kvctl token add` has returned.
    if (!this.#credentials.has(hash) && this.#readFolderTime() !== this.#folderModifiedMs)
      this.refresh();
    const credential = this.#credentials.get(hash);
    if (credential !== undefined) return credential;
    throw new HttpError('INVALID_TOKEN', 'Authorization: the token is unknown, or was removed');
  }

  refresh(): void {
    const problems = new Set<string>();
    const attempt = (step: () => void): void => {
      try {
        step();
      } catch (error) {
        problems.add(messageOf(error));
      }
    };
    this.#folderModifiedMs = this.#readFolderTime();
    // Known files are read even if the folder cannot be listed. Only a missing one loses its tokens.
    const names = new Set(this.#files.keys());
    attempt(() => {
      for (const name of readdirSync(this.folder))
        if (name.endsWith(TOKEN_FILE_SUFFIX)) names.add(name);
    });
    for (const name of names) attempt(() => this.#loadFile(name, problems));
    if (this.#files.size === 0)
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

  #loadFile(name: string, problems: Set<string>): void {
    const path = join(this.folder, name);
    const { tokens, invalidLines } = readTokenFile(path);
    if (invalidLines.length > 0)
      problems.add(`${path}: line ${invalidLines.join(', ')} is not the hash of a token`);
    const hashes = tokens.map(({ hash }) => hash);
    const known = this.#files.get(name);
    const client = hashes.length > 0 ? this.#findClient(path, known?.client, problems) : undefined;
    const identity = (client ?? known?.client)?.name;
    if (
      identity !== undefined &&
      (client !== known?.client || hashes.join() !== known?.hashes.join())
    ) {
      const ids = tokens.map(({ id }) => id);
      const message = `the tokens of ${identity} are: ${ids.join(', ') || 'none'}`;
      this.log.write('info', 'gateway.tokens', message, { identity, ids });
    }
    if (client) this.#files.set(name, { client, hashes });
    else this.#files.delete(name);
    // Its long requests are ended first, so that they report the cause.
    if (known && known.client !== client) setImmediate(() => void known.client.kv.close());
  }

  /** Returns `current` unless the identity beside the token file now has another name. */
  #findClient(tokenFile: string, current: Client | undefined, problems: Set<string>): Client {
    current?.source?.refresh();
    const problem = current?.source?.problem;
    if (current && problem === undefined) return current;
    const path = identityPathOf(tokenFile);
    try {
      const source = openIdentity(path);
      if (source.identity.holder.name !== current?.name) return this.#connect(source);
    } catch (error) {
      if (current === undefined) throw error;
    }
    problems.add(`${path}: ${problem}; its previous contents stay in use`);
    return current;
  }

  #connect(source: IdentitySource): Client {
    const kv = createClient({ ...this.options, codec: bytesCodec, identity: source.pathOrPem });
    // This starts to connect.
    connectionOf(kv).checkOpen();
    return new Client(kv, source);
  }

  #indexTokens(problems: Set<string>): void {
    const owners = new Map<string, Client | undefined>();
    for (const { client, hashes } of this.#files.values())
      for (const hash of new Set(hashes)) {
        if (owners.has(hash))
          problems.add(
            `a token of ${client.name} is rejected, because another identity has it too`,
          );
        owners.set(hash, owners.has(hash) ? undefined : client);
      }
    for (const [hash, credential] of this.#credentials) {
      if (owners.get(hash) === credential.client) continue;
      credential.removed.abort(new HttpError('INVALID_TOKEN', 'the token was removed'));
      this.#credentials.delete(hash);
    }
    for (const [hash, client] of owners)
      if (client && !this.#credentials.has(hash))
        this.#credentials.set(hash, { client, removed: new AbortController() });
    this.all = Array.from(this.#files.values(), ({ client }) => client);
  }
}
