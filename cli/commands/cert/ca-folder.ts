// Implements `kvctl cert init`, `add` and `renew` on a folder of PEM files. `ca.pem` holds the
// certificate authority (CA) and the member list. Every other file is an identity: a private key, a
// certificate that states a cluster, role and name, the CAs to trust, and a copy of the member
// list.

import type { X509Certificate } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, readdir, rename, writeFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import {
  findRejectionReason,
  type RevocationsByName,
} from '../../../src/core/access/revocations.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import { syncFolder } from '../../../src/io/sync-folder.js';
import {
  isSignedBy,
  lifetimeMsOf,
  NODE_ROLE,
  parseValidity,
  type CertificateHolder,
  type Validity,
} from '../../../src/wire/tls/certificate.js';
import { parsePem, type Identity } from '../../../src/wire/tls/identity.js';
import { IdentitySource, readPem } from '../../../src/wire/tls/identity-source.js';
import { usageError } from '../../output/failure.js';
import { followLinks, OutputFile } from '../../output/output-file.js';
import { parseSetting } from '../../../src/node/settings.js';
import { issueCertificate, issueAuthority, type CertifiedKey } from './issue.js';

const DAY_MS = 86_400_000;
/** Ten years. */
const CA_VALIDITY_MS = 3_653 * DAY_MS;
const IDENTITY_VALIDITY_MS = 398 * DAY_MS;
/** Apple's TLS verifier refuses a server's certificate with a longer validity period. */
const MAX_SERVER_PERIOD_MS = 825 * DAY_MS;

/** Describes a file that a command has written. */
export interface IssuedFile {
  readonly file: string;
  readonly name: string;
  readonly role: string;
  /** When the certificate expires. */
  readonly endsAtMs: number;
  /** The host of a node. It is undefined for other identities. */
  readonly host?: string | undefined;
}

export interface RenewalOptions {
  /** The lifetime of the new certificates. By default, each gets that of its predecessor. */
  readonly validForMs?: number | undefined;
  /** A new member list to write to the files. */
  readonly members?: readonly Member[] | undefined;
  /** The identity that the user has chosen to connect with. */
  readonly identity?: IdentitySource | undefined;
  /**
   * Fetches the cluster's revocations, or returns undefined if it cannot. `credentials` are the
   * identities to connect with, in order.
   */
  readonly fetchRevocations?:
    ((credentials: IdentitySource[]) => Promise<RevocationsByName | undefined>) | undefined;
  /** Is called for each identity that is not renewed because it is no longer a member. */
  readonly onFormerMember?: (name: string) => void;
  /** Is called for each identity whose new certificate would be rejected too. */
  readonly onRevoked?: (name: string, reason: string) => void;
  /** Is called for each node whose kept start makes its period too long for Apple's verifier. */
  readonly onLongPeriod?: (name: string) => void;
}

/** The contents of `ca.pem`. */
interface CaState {
  readonly cluster: string;
  readonly members: readonly Member[];
  /**
   * The founders are the initial members, from which a node computes the cluster id. This is their
   * formatted list, or undefined if the members have never changed.
   */
  readonly founders?: string | undefined;
  /** Normally one CA. During a CA rotation, the old CA followed by the new one. */
  readonly authorities: readonly CertifiedKey[];
  /** How many of the three runs of a CA rotation are complete. See {@link CaFolder.replaceCa}. */
  readonly rotationRuns: number;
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
    validForMs?: number,
  ): Promise<IssuedFile[]> {
    // Each name becomes a file name. Compare in lowercase, because some file systems ignore case.
    const names = ['ca', 'admin', ...members.map(({ id }) => id.toLowerCase())];
    const duplicate = names.find((name, index) => names.indexOf(name) !== index);
    if (duplicate !== undefined)
      throw usageError(`--members: two files would be named ${duplicate}.pem`);
    if (existsSync(folder)) {
      throw usageError(
        `${folder} already exists`,
        'Nothing was changed. Use `kvctl cert add` or `kvctl cert renew`, or name a new folder with --in.',
      );
    }
    const authority = await issueAuthority(cluster, validityFromNow(CA_VALIDITY_MS));
    await mkdir(folder, { mode: 0o700 });
    // Keep the private keys out of Git, because the folder is often created inside a repository.
    await writeFile(join(folder, '.gitignore'), '*\n');
    const ca = new CaFolder(folder, {
      cluster,
      members,
      authorities: [authority],
      rotationRuns: 0,
    });
    await ca.#saveCa();
    const endsAtMs = parseValidity(authority.certificate).notAfterMs;
    const issued: IssuedFile[] = [{ file: ca.#fileOf('ca'), name: 'ca', role: 'ca', endsAtMs }];
    const validity = validityFromNow(validForMs);
    for (const { id } of members) issued.push(await ca.#issueIdentity(id, NODE_ROLE, validity));
    return [...issued, await ca.#issueIdentity('admin', 'admin', validity)];
  }

  static open(folder: string): CaFolder {
    const file = join(folder, 'ca.pem');
    try {
      return new CaFolder(folder, parseState(readPem(file)));
    } catch (error) {
      throw usageError(
        `${file}: ${(error as Error).message}`,
        'Use --in to specify the folder that `kvctl cert init` created.',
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
  async listNames(): Promise<string[]> {
    const files = (await readdir(this.folder)).filter((file) =>
      /^(?!ca\.pem$|\._).+\.pem$/.test(file),
    );
    return files.sort().map((file) => file.slice(0, -'.pem'.length));
  }

  /** Returns the text of an identity file. Throws unless this CA has issued it to `name`. */
  read(name: string): string {
    return readPem(this.#loadIdentity(name).pathOrPem);
  }

  /** Issues one more identity. `member` is given for a node that is not yet in the member list. */
  async add(name: string, role: string, validForMs?: number, member?: Member): Promise<IssuedFile> {
    const { members } = this.state;
    if (existsSync(this.#fileOf(name))) {
      throw usageError(
        `${this.#fileOf(name)} already exists`,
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
    await this.#checkReplaceable(/* identities */ []);
    const issued = await this.#issueIdentity(name, role, validityFromNow(validForMs));
    await this.#saveCa();
    return issued;
  }

  /**
   * Gives identities a new key and certificate, and the CA a new certificate for the same key.
   * `which` selects the identities:
   *
   * - A list of names: exactly those.
   * - `all`: all except former members, and names that are known to be revoked.
   * - `due`: like `all`, but only those in the last third of their lifetime.
   */
  async renew(
    which: 'due' | 'all' | readonly string[],
    renewal: RenewalOptions = {},
  ): Promise<IssuedFile[]> {
    const { members } = renewal;
    const explicitNames = typeof which === 'string' ? undefined : which;
    const loadedIdentities = await this.#loadIdentities(explicitNames);
    if (members !== undefined) this.#setMembers(members);
    const candidates =
      which === 'due'
        ? loadedIdentities.filter(({ identity }) => isDue(identity))
        : loadedIdentities;
    const revocations = candidates.length > 0 ? await this.#fetchRevocations(renewal) : undefined;
    // Named identities are renewed regardless, but the user must learn that they are revoked.
    const renewable = this.#filterRenewable(candidates, revocations, {
      ...renewal,
      ...(explicitNames && { onFormerMember() {} }),
    });
    const chosen = explicitNames === undefined ? renewable : candidates;
    if (chosen.length === 0 && members === undefined) return [];
    await this.#checkReplaceable(chosen);
    const { cluster, authorities } = this.state;
    // Passing the existing CA keeps its key and name, so the certificates it has signed stay valid.
    const renewed = authorities.map((each) =>
      issueAuthority(cluster, validityFromNow(CA_VALIDITY_MS), each),
    );
    this.state = { ...this.state, authorities: await Promise.all(renewed) };
    await this.#saveCa();
    return this.#reissue(chosen, renewal, revocations);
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
    renewal: RenewalOptions = {},
  ): Promise<{ readonly run: number; readonly issued: IssuedFile[] }> {
    const loadedIdentities = await this.#loadIdentities();
    const revocations = await this.#fetchRevocations(renewal);
    const identities = this.#filterRenewable(loadedIdentities, revocations, renewal);
    await this.#checkReplaceable(identities);
    const { cluster, authorities, rotationRuns } = this.state;
    // The first run creates the new CA.
    if (authorities.length === 1) {
      const next = await issueAuthority(cluster, validityFromNow(CA_VALIDITY_MS));
      this.state = { ...this.state, authorities: [...authorities, next] };
      await this.#saveCa();
    }
    const run = rotationRuns + 1;
    const isLastRun = run === 3;
    // Advance the state in memory first, because it selects the signer and the trusted CAs of the
    // new files. It is saved only once all of them are written.
    this.state = isLastRun
      ? { ...this.state, authorities: authorities.slice(1), rotationRuns: 0 }
      : { ...this.state, rotationRuns: run };
    const issued = await this.#reissue(identities, renewal, revocations);
    // Move skipped identities away, because a file signed by the old CA would make every later
    // renewal fail.
    const skipped = isLastRun ? loadedIdentities.filter((one) => !identities.includes(one)) : [];
    for (const { pathOrPem } of skipped) await rename(pathOrPem, `${pathOrPem}.old`);
    await this.#saveCa();
    return { run, issued };
  }

  /**
   * Replaces the member list. The founders (the initial members) keep their ids and zones, because
   * a node computes the cluster id from them at its first start. Only their addresses are updated.
   */
  #setMembers(next: readonly Member[]): void {
    // Formatting and parsing the list again validates it.
    const members = parseSetting('members', formatMemberList(next), 'the member list');
    const previousFounders = parseSetting(
      'members',
      this.state.founders ?? formatMemberList(this.members),
      'founders',
    );
    const updatedFounders = previousFounders.map((founder) => ({
      ...founder,
      address: members.find(({ id }) => id === founder.id)?.address ?? founder.address,
    }));
    // A member list must not contain an address twice. That could happen if founder n1 has left,
    // and founder n2 has moved to n1's address. The old addresses then stay, and nodes find each
    // other through their seed addresses.
    const hasUniqueAddresses =
      new Set(updatedFounders.map(({ address }) => address)).size === updatedFounders.length;
    const founders = formatMemberList(hasUniqueAddresses ? updatedFounders : previousFounders);
    // The founders are stored from the first time that they differ from the members.
    const hasChanged = this.state.founders !== undefined || founders !== formatMemberList(members);
    this.state = { ...this.state, members, founders: hasChanged ? founders : undefined };
  }

  /**
   * Returns `candidates` without former members, and without the names that are known to be
   * revoked, whose new certificates would be useless.
   */
  #filterRenewable(
    candidates: readonly IdentitySource[],
    revocations: RevocationsByName = new Map(),
    { onRevoked, onFormerMember }: RenewalOptions,
  ): IdentitySource[] {
    return candidates.filter(({ identity: { holder } }) => {
      const { name, role } = holder;
      const reason = findLastingRejection(revocations, holder);
      const hasLeft = role === NODE_ROLE && !this.members.some(({ id }) => id === name);
      if (reason !== undefined) onRevoked?.(name, reason);
      else if (hasLeft) onFormerMember?.(name);
      return reason === undefined && !hasLeft;
    });
  }

  /**
   * Connects as the chosen identity, or else as one of the folder's admins or nodes. Only identities
   * of this CA are used, because another cluster's revocations say nothing about this one.
   */
  async #fetchRevocations({
    identity,
    fetchRevocations,
  }: RenewalOptions): Promise<RevocationsByName | undefined> {
    if (fetchRevocations === undefined) return undefined;
    const own = (await this.listNames()).flatMap((name) => {
      try {
        return this.#loadIdentity(name);
      } catch {
        // An invalid file must not prevent the renewal of others by name.
        return [];
      }
    });
    return fetchRevocations([
      ...(identity !== undefined && this.#hasSigned(identity.identity) ? [identity] : []),
      ...['admin', NODE_ROLE].flatMap((role) =>
        own.filter((source) => source.identity.holder.role === role),
      ),
    ]);
  }

  #hasSigned({ certificate }: Identity): boolean {
    return this.state.authorities.some((ca) => isSignedBy(certificate, ca.certificate));
  }

  /** Reads and checks all identities first, so that a bad file leaves the folder unchanged. */
  async #loadIdentities(names?: readonly string[]): Promise<IdentitySource[]> {
    return (names ?? (await this.listNames())).map((name) => this.#loadIdentity(name));
  }

  #loadIdentity(name: string): IdentitySource {
    const source = new IdentitySource(this.#fileOf(name));
    const { identity, label } = source;
    // Without this check, anyone who can put a file into the folder could get it signed.
    const isSignedByThisCa = this.#hasSigned(identity);
    if (isSignedByThisCa && identity.holder.name === name) return source;
    throw usageError(
      isSignedByThisCa
        ? `${label} belongs to ${identity.holder.name}`
        : `${label} is signed by another CA`,
      'Nothing was changed. Move that file out of the folder.',
    );
  }

  /**
   * Writes a new key and certificate for each identity. A certificate that starts now would escape
   * a dated revocation, so it keeps the start of the old one unless `revocations` rule that out.
   */
  async #reissue(
    identities: readonly IdentitySource[],
    { validForMs, onLongPeriod }: RenewalOptions,
    revocations: RevocationsByName | undefined,
  ): Promise<IssuedFile[]> {
    const issued: IssuedFile[] = [];
    for (const { identity } of identities) {
      const { holder } = identity;
      const fresh = validityFromNow(validForMs ?? lifetimeMsOf(holder));
      const mayStartNow =
        revocations !== undefined && findLastingRejection(revocations, holder) === undefined;
      const validity = mayStartNow ? fresh : backdate(fresh, holder.notBeforeMs);
      issued.push(await this.#issueIdentity(holder.name, holder.role, validity));
      if (holder.role === NODE_ROLE && isTooLongForApple(validity) && !isTooLongForApple(fresh))
        onLongPeriod?.(holder.name);
    }
    return issued;
  }

  /** Issues a new key and certificate, and writes them to the identity's file. */
  async #issueIdentity(name: string, role: string, validity: Validity): Promise<IssuedFile> {
    const { cluster, members, authorities, rotationRuns } = this.state;
    // The new CA signs from the second run of a rotation on. After the third, it is the only CA.
    const signer = authorities[rotationRuns === 2 ? 1 : 0] as CertifiedKey;
    // Strips the port, and the brackets of an IPv6 address.
    const host = members.find(({ id }) => id === name)?.address.replace(/^\[|\]?:\d+$/g, '');
    // Quorate checks only the certificate's URI (below). Clients in other languages check the host
    // name.
    const hosts = role === NODE_ROLE ? [...new Set([name, host ?? name, 'localhost'])] : [];
    const uris = [`quorate://${cluster}/${role}/${name}`];
    const certifiedKey = await issueCertificate(signer, { name, uris, hosts, ...validity });
    // The signer comes last, so that a file that is truncated anywhere is not a valid identity.
    const trusted = [...authorities.filter((each) => each !== signer), signer].map(
      ({ certificate }) => certificate,
    );
    await this.#replaceFile(
      name,
      `${formatMemberLines(this.state)}${formatPem(certifiedKey, trusted)}`,
    );
    return { file: this.#fileOf(name), name, role, endsAtMs: validity.notAfterMs, host };
  }

  #saveCa(): Promise<void> {
    const { cluster, authorities, rotationRuns } = this.state;
    const header = `cluster: ${cluster}\n${formatMemberLines(this.state)}new-ca runs: ${rotationRuns}\n`;
    return this.#replaceFile('ca', header + authorities.map((each) => formatPem(each)).join(''));
  }

  /** Throws before any file has changed, unless `ca.pem` and all `identities` can be replaced. */
  async #checkReplaceable(identities: readonly IdentitySource[]): Promise<void> {
    for (const name of ['ca', ...identities.map(({ identity }) => identity.holder.name)])
      await OutputFile.check(this.#fileOf(name));
  }

  async #replaceFile(name: string, text: string): Promise<void> {
    await OutputFile.replace(this.#fileOf(name), text);
    await syncFolder(dirname(followLinks(this.#fileOf(name))));
  }

  #fileOf(name: string): string {
    return join(this.folder, `${name}.pem`);
  }
}

/** Returns why a certificate is rejected, unless its name only needs a new one. */
function findLastingRejection(
  revocations: RevocationsByName,
  holder: CertificateHolder,
): string | undefined {
  if (revocations.get(holder.name)?.state === 'readmitted') return undefined;
  return findRejectionReason(revocations, holder);
}

export function formatPem(
  { key, certificate }: CertifiedKey,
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
  const rotationRuns = Number(/^new-ca runs: ([0-2])\s/m.exec(text)?.[1]);
  if (Number.isNaN(rotationRuns) || authorities.length < (rotationRuns === 0 ? 1 : 2)) {
    throw new Error('it is not a complete CA file');
  }
  const cluster = parseSetting('cluster', /cluster: (\S+)/.exec(text)?.[1] ?? '', 'cluster');
  const members = parseSetting('members', list, 'members');
  return { cluster, members, founders, authorities, rotationRuns };
}

function formatMemberList(members: readonly Member[]): string {
  return members.map(({ id, address, zone }) => `${id}=${address}/${zone}`).join(',');
}

/**
 * Returns a period that starts now. The start is not moved back to allow for slow clocks, because the
 * certificate of a readmitted name must not start before the readmission.
 */
function validityFromNow(validForMs = IDENTITY_VALIDITY_MS): Validity {
  const notBeforeMs = Math.floor(Date.now() / 1_000) * 1_000;
  return { notBeforeMs, notAfterMs: notBeforeMs + validForMs };
}

/**
 * Moves the start of a period back to `notBeforeMs`, but never forward. `renewedAtMs` keeps the
 * real time of issue.
 */
function backdate(validity: Validity, notBeforeMs: number): Validity {
  if (notBeforeMs >= validity.notBeforeMs) return validity;
  return { ...validity, notBeforeMs, renewedAtMs: validity.notBeforeMs };
}

function isTooLongForApple({ notBeforeMs, notAfterMs }: Validity): boolean {
  return notAfterMs - notBeforeMs > MAX_SERVER_PERIOD_MS;
}

/**
 * Returns whether the identity's certificate, or that of an issuer, is in the last third of its
 * lifetime.
 */
function isDue({ holder, issuers }: Identity): boolean {
  return [holder, ...issuers.map(parseValidity)].some(
    (validity) => validity.notAfterMs - Date.now() <= lifetimeMsOf(validity) / 3,
  );
}

function formatMemberLines({ members, founders }: CaState): string {
  return `members: ${formatMemberList(members)}\n${founders === undefined ? '' : `founders: ${founders}\n`}`;
}
