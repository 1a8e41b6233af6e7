import { checkExpiry } from '../../../src/core/records/expiry.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import type { Kv } from '../../../src/index.js';
import type { Preview } from '../../output/preview.js';
import type { PutTarget } from './import-pump.js';

/**
 * Creates the stand-in for the cluster to which `kvctl import --dry-run` sends its puts. It rejects
 * the puts that the cluster would reject, and lists the others in `preview`.
 */
export function createPreviewTarget(kv: Kv<Uint8Array>, preview: Preview): PutTarget {
  const { clockOffsetMs } = kv.cluster();
  return {
    async put(key, value, expiry) {
      if (expiry !== undefined && 'expiresAtMs' in expiry) {
        // The cluster rejects an expiry that is before the write's version, or over ten years after
        // it. `checkExpiry` applies that rule to a version with the cluster's current time.
        const versionNow = { ...ZERO_VERSION, wallMs: Math.floor(Date.now() + clockOffsetMs) };
        const expiryError = checkExpiry(versionNow, expiry.expiresAtMs);
        if (expiryError !== undefined) throw expiryError;
      }
      // Reads the key, and prints whether the put would create or overwrite it.
      await preview.simulate(kv, { type: 'put', key, value });
    },
  };
}
