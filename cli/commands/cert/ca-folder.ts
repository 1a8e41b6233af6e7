// Implements `kvctl cert init`, `add` and `renew` on a folder of PEM files. `ca.pem` holds the
// certificate authority (CA) and the member list. Every other file is an identity: a private key, a
// certificate that states a cluster, role and name, the CAs to trust, and a copy of the member
// list.

import type { X509Certificate } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, readdir, rename, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { Revocations } from '../../../src/core/access/revocations.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import { syncFolder } from '../../../src/io/sync-folder.js';
import {
  isSignedBy,
  NODE_ROLE,
  validityOf,
  type Validity,
} from '../../../src/wire/tls/certificate.js';
import { parsePem, type Identity } from '../../../src/wire/tls/identity.js';
import { IdentitySource, readPem } from '../../../src/wire/tls/identity-source.js';
import { usageError } from '../../output/failure.js';
import { OutputFile } from '../../output/output-file.js';
import { parseSetting } from '../../../src/node/settings.js';
import { issue, issueAuthority, type Certified } from './issue.js';

const DAY_MS = 86_400_000;
const CA_LIFE_MS = 3_653 * DAY_MS;
const IDENTITY_LIFE_MS = 398 * DAY_MS;

/** Describes a file that a command has written. */
export interface Issued {
  readonly file: string;
  readonly name: string;
  readonly role: string;
  /** When the certificate expires. */
  readonly endsAtMs: number;
  /** The host of a node. It is undefined for other identities. */
  readonly host?: string | undefined;
}

export interface Renewal {
  /**
   * The validity period of the new certificates. By default, each keeps the length of its current
   * one.
   */
  readonly lifeMs?: number | undefined;
  /** A new member list to write to the files. */
  readonly members?: readonly Member[] | undefined;
  /**
   * Fetches the time at which each name was revoked. `credentials` are the identities to connect
   * with, admins first.
   */
  readonly revoked?:
    ((askers: IdentitySource[]) => Promise<ReadonlyMap<string, number>>) | undefined;
  /**
   * Is called for each identity that is not renewed because it is revoked or no longer a member.
   */
  readonly onSkip?: (name: string, why: string) => void;
}

/** The contents of `ca.pem`. */
interface CaState {
  readonly cluster: string;
  readonly members: readonly Member[];
  /**
   * The initial member list, if the members have changed since. The cluster id is computed from it.
   */
  readonly founders?: string | undefined;
  /** Normally one CA. During a CA rotation, the old CA followed by the new one. */
  readonly authorities: readonly Certified[];
  /** How many of the three runs of a CA rotation are complete. See {@link CaFolder.replaceCa}. */
  readonly runs: number;
}

/** A folder with `ca.pem` and the identity files that it has signed. */
export class CaFolder {
  private constructor(
    private readonly folder: string,
    private state: CaState,
  ) {}

  /** Creates a new folder with a CA, an identity for each member, and one for an admin. */
  static async init(
    folder: string,
    cluster: string,
    members: readonly Member[],
    lifeMs?: number,
  ): Promise<Issued[]> {
    // Some file systems are case-insensitive.
    const names = ['ca', 'admin', ...members.map(({ id }) => id.toLowerCase())];
    const twice = names.find((name, at) => names.indexOf(name) !== at);
    if (twice !== undefined) throw usageError(`--members: two files would be named ${twice}.pem`);
    if (existsSync(folder)) {
      throw usageError(
        `${folder} exists already`,
        'Nothing was changed. Use `kvctl cert add` or `kvctl cert renew`, or name a new folder with --in.',
      );
    }
    const authority = await issueAuthority(cluster, fromNow(CA_LIFE_MS));
    await mkdir(folder, { mode: 0o700 });
    // Keep the private keys out of Git, because the folder is often created inside a repository.
    await writeFile(join(folder, '.gitignore'), '*\n');
    const ca = new CaFolder(folder, { cluster, members, authorities: [authority], runs: 0 });
    await ca.#save();
    const endsAtMs = validityOf(authority.certificate).notAfterMs;
    const issued: Issued[] = [{ file: ca.#fileOf('ca'), name: 'ca', role: 'ca', endsAtMs }];
    for (const { id } of members) issued.push(await ca.#write(id, NODE_ROLE, lifeMs));
    return [...issued, await ca.#write('admin', 'admin', lifeMs)];
  }

  static open(folder: string): CaFolder {
    const file = join(folder, 'ca.pem');
    try {
      return new CaFolder(folder, parseState(readPem(file)));
    } catch (error) {
      throw usageError(
        `${file}: ${(error as Error).message}`,
        'Give the folder that `kvctl cert init` has made with --in.',
      );
    }
  }

  get members(): readonly Member[] {
    return this.state.members;
  }

  /**
   * Returns the names of all identities in the folder. It skips `ca.pem` and the `._` metadata
   * files of macOS.
   */
  async names(): Promise<string[]> {
    const files = (await readdir(this.folder)).filter((file) =>
      /^(?!ca\.pem$|\._).+\.pem$/.test(file),
    );
    return files.sort().map((file) => file.slice(0, -'.pem'.length));
  }

  /** Returns the text of an identity file. Throws unless this CA has issued it to `name`. */
  read(name: string): string {
    return readPem(this.#identity(name).given);
  }

  /** Issues one more identity. `member` is given for a node that is not yet in the member list. */
  async add(name: string, role: string, lifeMs?: number, member?: Member): Promise<Issued> {
    const { members } = this.state;
    if (existsSync(this.#fileOf(name))) {
      throw usageError(
        `${this.#fileOf(name)} exists already`,
        `For a new key and certificate: kvctl cert renew ${name} --in ${this.folder}`,
      );
    }
    const isMember = member !== undefined || members.some(({ id }) => id === name);
    if (isMember !== (role === NODE_ROLE)) {
      throw usageError(
        isMember
          ? `--role: ${name} has an address, so its role must be node`
          : '--address: a new node needs HOST:PORT/ZONE',
      );
    }
    if (member !== undefined) {
      // A node that replaces another one may take over its address.
      const others = members.filter(({ id, address }) => id !== name && address !== member.address);
      this.#setMembers([...others, member]);
    }
    const issued = await this.#write(name, role, lifeMs);
    await this.#save();
    return issued;
  }

  /**
   * Gives identities a new key and certificate, and the CA a new certificate for the same key.
   * `due` selects the identities in the last third of their validity period. Revoked names and
   * former members are renewed only if they are named explicitly.
   */
  async renew(which: 'due' | 'all' | readonly string[], renewal: Renewal = {}): Promise<Issued[]> {
    const { lifeMs, members } = renewal;
    const found = await this.#identities(typeof which === 'string' ? undefined : which);
    if (members !== undefined) this.#setMembers(members);
    const due = which === 'due' ? found.filter(({ identity }) => isDue(identity)) : found;
    const chosen = typeof which === 'string' ? await this.#admitted(due, found, renewal) : found;
    if (chosen.length === 0 && members === undefined) return [];
    const { cluster, authorities } = this.state;
    const renewed = authorities.map((each) => issueAuthority(cluster, fromNow(CA_LIFE_MS), each));
    this.state = { ...this.state, authorities: await Promise.all(renewed) };
    await this.#save();
    return this.#rewrite(chosen, lifeMs);
  }

  /**
   * Performs the next of the three runs of a CA rotation. Each run reissues the identities:
   *
   * 1. They trust both CAs, and are signed by the old one.
   * 2. They trust both CAs, and are signed by the new one.
   * 3. They trust only the new CA.
   *
   * A run counts only when all its files are written, so an interrupted run is repeated.
   */
  async replaceCa(
    renewal: Renewal = {},
  ): Promise<{ readonly run: number; readonly issued: Issued[] }> {
    const found = await this.#identities();
    const identities = await this.#admitted(found, found, renewal);
    const { cluster, authorities, runs } = this.state;
    if (authorities.length === 1) {
      const next = await issueAuthority(cluster, fromNow(CA_LIFE_MS));
      this.state = { ...this.state, authorities: [...authorities, next] };
      await this.#save();
    }
    const run = runs + 1;
    this.state =
      run === 3
        ? { ...this.state, authorities: authorities.slice(1), runs: 0 }
        : { ...this.state, runs: run };
    const issued = await this.#rewrite(identities, renewal.lifeMs);
    // Move skipped identities away, because a file signed by the old CA would make every later
    // renewal fail.
    for (const { given } of run === 3 ? found.filter((one) => !identities.includes(one)) : [])
      await rename(given, `${given}.old`);
    await this.#save();
    return { run, issued };
  }

  /**
   * Replaces the member list. The founders (the initial members) keep their ids and zones, because
   * a node's first start derives the cluster from them. Only their addresses are updated.
   */
  #setMembers(next: readonly Member[]): void {
    const members = parseSetting('members', listOf(next), 'the member list');
    const first = parseSetting('members', this.state.founders ?? listOf(this.members), 'founders');
    const moved = first.map((founder) => ({
      ...founder,
      address: members.find(({ id }) => id === founder.id)?.address ?? founder.address,
    }));
    // A founder may have moved to the address of one that has left. A list must not contain an
    // address twice, so in that case the old addresses stay, and nodes find each other through
    // their seeds.
    const isValid = new Set(moved.map(({ address }) => address)).size === moved.length;
    const founders = listOf(isValid ? moved : first);
    const hasChanged = this.state.founders !== undefined || founders !== listOf(members);
    this.state = { ...this.state, members, founders: hasChanged ? founders : undefined };
  }

  /**
   * Returns `wanted` without revoked names and former members, which a new certificate would
   * readmit.
   */
  async #admitted(
    wanted: readonly IdentitySource[],
    all: readonly IdentitySource[],
    { revoked, onSkip }: Renewal,
  ): Promise<IdentitySource[]> {
    const revocations = new Revocations();
    const askers = ['admin', NODE_ROLE].flatMap((role) =>
      all.filter(({ identity }) => identity.holder.role === role),
    );
    if (revoked !== undefined && wanted.length > 0) revocations.replace(await revoked(askers));
    return wanted.filter(({ identity: { holder } }) => {
      const hasLeft =
        holder.role === NODE_ROLE && !this.members.some(({ id }) => id === holder.name);
      const why =
        revocations.refusalOf(holder) ?? (hasLeft ? 'it is not in the member list' : undefined);
      if (why !== undefined) onSkip?.(holder.name, why);
      return why === undefined;
    });
  }

  /** Reads and checks all identities first, so that a bad file leaves the folder unchanged. */
  async #identities(names?: readonly string[]): Promise<IdentitySource[]> {
    return (names ?? (await this.names())).map((name) => this.#identity(name));
  }

  #identity(name: string): IdentitySource {
    const source = new IdentitySource(this.#fileOf(name));
    const { identity, label } = source;
    // Without this check, anyone who can put a file into the folder could get it signed.
    const isOurs = this.state.authorities.some(({ certificate }) =>
      isSignedBy(identity.certificate, certificate),
    );
    if (isOurs && identity.holder.name === name) return source;
    throw usageError(
      isOurs ? `${label} belongs to ${identity.holder.name}` : `${label} is signed by another CA`,
      'Nothing was changed. Move that file out of the folder.',
    );
  }

  async #rewrite(
    identities: readonly IdentitySource[],
    lifeMs: number | undefined,
  ): Promise<Issued[]> {
    const issued: Issued[] = [];
    for (const { identity } of identities) {
      const { name, role, notAfterMs, notBeforeMs } = identity.holder;
      issued.push(await this.#write(name, role, lifeMs ?? notAfterMs - notBeforeMs));
    }
    return issued;
  }

  /** Issues a new key and certificate, and writes them to the identity's file. */
  async #write(name: string, role: string, lifeMs = IDENTITY_LIFE_MS): Promise<Issued> {
    const { cluster, members, authorities, runs } = this.state;
    // The new CA signs from the second run of a rotation on. After the third, it is the only CA.
    const signer = authorities[runs === 2 ? 1 : 0] as Certified;
    // Strips the port, and the brackets of an IPv6 address.
    const host = members.find(({ id }) => id === name)?.address.replace(/^\[|\]?:\d+$/g, '');
    // Quorate checks only the URI. Clients in other languages check the host.
    const hosts = role === NODE_ROLE ? [...new Set([name, host ?? name, 'localhost'])] : [];
    const validity = fromNow(lifeMs);
    const uris = [`quorate://${cluster}/${role}/${name}`];
    const own = await issue(signer, { name, uris, hosts, ...validity });
    // The signer comes last, so that a file that is truncated anywhere is not a valid identity.
    const trusted = [...authorities.filter((each) => each !== signer), signer].map(
      ({ certificate }) => certificate,
    );
    await this.#replace(name, `${memberLines(this.state)}${pemOf(own, trusted)}`);
    return { file: this.#fileOf(name), name, role, endsAtMs: validity.notAfterMs, host };
  }

  #save(): Promise<void> {
    const { cluster, authorities, runs } = this.state;
    const head = `cluster: ${cluster}\n${memberLines(this.state)}new-ca runs: ${runs}\n`;
    return this.#replace('ca', head + authorities.map((each) => pemOf(each)).join(''));
  }

  async #replace(name: string, text: string): Promise<void> {
    await OutputFile.replace(this.#fileOf(name), text);
    await syncFolder(this.folder);
  }

  #fileOf(name: string): string {
    return join(this.folder, `${name}.pem`);
  }
}

export function pemOf(
  { key, certificate }: Certified,
  trusted: readonly X509Certificate[] = [],
): string {
  return [key.export({ type: 'pkcs8', format: 'pem' }), certificate, ...trusted]
    .map(String)
    .join('');
}

function parseState(text: string): CaState {
  const { keys, certificates, members: list, founders } = parsePem(text);
  const authorities = keys.flatMap((key) => {
    const certificate = certificates.find((each) => each.ca && each.checkPrivateKey(key));
    return certificate === undefined ? [] : { key, certificate };
  });
  const runs = Number(/^new-ca runs: ([0-2])\s/m.exec(text)?.[1]);
  if (Number.isNaN(runs) || authorities.length < (runs === 0 ? 1 : 2)) {
    throw new Error('it is not the complete file of a CA');
  }
  const cluster = parseSetting('cluster', /cluster: (\S+)/.exec(text)?.[1] ?? '', 'cluster');
  const members = parseSetting('members', list, 'members');
  return { cluster, members, founders, authorities, runs };
}

function listOf(members: readonly Member[]): string {
  return members.map(({ id, address, zone }) => `${id}=${address}/${zone}`).join(',');
}

/**
 * The period is not backdated, because a new certificate must not look older than a revocation of
 * its name.
 */
function fromNow(lifeMs: number): Validity {
  const notBeforeMs = Math.floor(Date.now() / 1_000) * 1_000;
  return { notBeforeMs, notAfterMs: notBeforeMs + lifeMs };
}

/**
 * Returns whether the identity's certificate, or that of an issuer, is in the last third of its
 * validity period.
 */
function isDue({ holder, issuers }: Identity): boolean {
  return [holder, ...issuers.map(validityOf)].some(
    ({ notBeforeMs, notAfterMs }) => notAfterMs - Date.now() <= (notAfterMs - notBeforeMs) / 3,
  );
}

function memberLines({ members, founders }: CaState): string {
  return `members: ${listOf(members)}\n${founders === undefined ? '' : `founders: ${founders}\n`}`;
}
