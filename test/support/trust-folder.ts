import { mkdirSync } from 'node:fs';
import { TrustTokenFile } from '../../src/node/trust-token.js';

/** Returns the folder's token for `--trust-folder`, also if its node has no reason to show one. */
export function trustTokenOf(data: string): string {
  mkdirSync(data, { recursive: true });
  return new TrustTokenFile(data).issue();
}
