// Ties `--trust-folder` to one data folder and one start. A node that cannot serve writes a random
// token to its folder, and shows it to the operator. The setting takes effect only if it has that
// token, and the token is then deleted. So a setting that is left in place matches no later folder.

import { readFileSync, unlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { toHex } from '../core/bytes.js';
import { KvError, messageOf } from '../core/errors.js';
import { systemRandom } from '../io/ports/random.js';
import { syncFolder } from '../io/sync-folder.js';
import type { TrustTokens } from '../maintenance/node-ports.js';

/** It is not a store entry, because a store that cannot be opened needs a token too. */
const FILE_NAME = 'trust-token';
const TOKEN_BYTES = 6;
/** The letter keeps TOML and YAML from reading a token as a number. */
export const TRUST_TOKEN = /^t[\da-f]{12}$/;

export class TrustTokenFile implements TrustTokens {
  readonly #path: string;

  constructor(private readonly data: string) {
    this.#path = join(data, FILE_NAME);
  }

  issue(): string {
    const existing = this.#read();
    if (existing !== undefined) return existing;
    const token = `t${toHex(systemRandom.bytes(TOKEN_BYTES))}`;
    try {
      writeFileSync(this.#path, token);
      return token;
    } catch (error) {
      return `TOKEN (there is none until the node can write its folder: ${messageOf(error)})`;
    }
  }

  discard(): void {
    // If the disk fails, the next call tries again.
    if (this.#read() !== undefined) this.#delete().catch(() => {});
  }

  /** Uses up the folder's token, and returns true, if it equals `given`. Throws STORE_FAILED. */
  async redeem(given: string): Promise<boolean> {
    if (given !== this.#read()) return false;
    await this.#delete().catch((cause: unknown) => {
      throw new KvError('STORE_FAILED', `cannot delete ${this.#path}: ${messageOf(cause)}`, {
        cause,
      });
    });
    return true;
  }

  async #delete(): Promise<void> {
    unlinkSync(this.#path);
    await syncFolder(this.data);
  }

  #read(): string | undefined {
    try {
      return TRUST_TOKEN.exec(readFileSync(this.#path, 'utf8'))?.[0];
    } catch {
      return undefined;
    }
  }
}
