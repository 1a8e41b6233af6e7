import type { Version } from '../../core/records/version.js';
import { asPut, type PartWrite } from '../../core/transactions/transaction.js';
import type { CasResult } from '../linearizable.js';
import type { Entry } from '../options.js';
import { entryOf } from '../requests/entry.js';
import { CompareAndSet, type Reader } from '../requests/requests.js';
import type { Call, Group } from '../ordering/group.js';
import { expectVersion } from '../requests/expect.js';

const BYTES: Reader<Entry<Uint8Array>> = {
  read: (key, fields) => entryOf(key, new Uint8Array(fields.value), fields),
};

/** {@link Group.write} of a compare-and-set that expects this version, or else an absent key. */
export async function swap<T, R>(
  group: Group<T, R>,
  writers: readonly Call<T, R>[],
  key: Uint8Array,
  version: Version | undefined,
  write: PartWrite,
): Promise<CasResult<Uint8Array> | undefined> {
  const { value, ttlMs, expiresAtMs } = asPut(write) ?? {};
  // A write that expects a version cannot apply twice, even if the key has forgotten it.
  const own = { expect: expectVersion(version), ttlMs, expiresAtMs, inTurn: version !== undefined };
  const result = await group.write<CasResult<Uint8Array>>(
    writers,
    (plan, outlet) =>
      new CompareAndSet(group.retry.connection, key, value, { ...plan, ...own }, BYTES, outlet),
  );
  if (result?.swapped === false) group.lost();
  return result;
}
