import fc from 'fast-check';
import { applyUpdate } from '../../../src/client/transactions/updates/apply-update.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { DELETE, KvError, type Codec } from '../../../src/index.js';

// oxlint-disable-next-line typescript/no-explicit-any
export type Loose = any;
type Texts = (string | undefined)[];

/**
 * Runs the callback of `atomic` without a cluster. Undefined deletes a key. Returns the new
 * texts and the call's result.
 */
export function updateTexts(
  stored: Texts,
  codec: Codec<Loose>,
  update: (...values: Loose[]) => Loose[],
): { texts: Texts; values: Loose[] } {
  const current = stored.map((text, index) => ({
    codec,
    key: Buffer.from([index]),
    stored: text === undefined ? undefined : { value: Buffer.from(text) },
  }));
  const settings = { limits: DEFAULT_LIMITS };
  const { values, writes } = applyUpdate(
    settings,
    current,
    (old) => update(...old).map((value) => (value === undefined ? DELETE : value)),
    { keepTtl: true },
  );
  const texts = writes.map((write, index) => {
    if (write === undefined) return stored[index];
    return write.kind === 'put' ? Buffer.from(write.value).toString() : undefined;
  });
  return { texts, values };
}

/** {@link updateTexts} inside a property, which draws another input if the update is refused. */
export function updateUnlessRefused(
  ...args: Parameters<typeof updateTexts>
): ReturnType<typeof updateTexts> {
  try {
    return updateTexts(...args);
  } catch (error) {
    fc.pre(!(error instanceof KvError && error.message.endsWith('nothing was written')));
    throw error;
  }
}
