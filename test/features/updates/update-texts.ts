import { withLossCheck } from '../../../src/client/api/codecs/lossy-json.js';
import { applyUpdate } from '../../../src/client/transactions/updates/apply-update.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import type { Codec } from '../../../src/index.js';

// oxlint-disable-next-line typescript/no-explicit-any
export type Loose = any;
type Texts = (string | undefined)[];

/** Runs the callback of `atomic` without a cluster. Returns the new texts and the call's result. */
export function updateTexts(
  stored: Texts,
  codec: Codec<Loose>,
  update: (...values: Loose[]) => Loose[],
  strict = true,
): { texts: Texts; values: Loose[] } {
  const checked = withLossCheck(codec, strict);
  const current = stored.map((text, index) => ({
    codec: checked,
    key: Buffer.from([index]),
    stored: text === undefined ? undefined : { value: Buffer.from(text) },
  }));
  const settings = { strict, limits: DEFAULT_LIMITS };
  const { values, writes } = applyUpdate(settings, current, (old) => update(...old), {});
  const texts = writes.map((write, index) => {
    if (write === undefined) return stored[index];
    return write.kind === 'put' ? Buffer.from(write.value).toString() : undefined;
  });
  return { texts, values };
}
