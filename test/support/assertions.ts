// Fails a test in which an assertion of the product failed, even if the product caught the error.

import { afterEach, expect } from 'vitest';
import { onFailedAssertion, setAssertionMode } from '../../src/core/invariant.js';

const failed = new Set<string>();
let isPlanted = false;

// Test files that are not isolated share this module, and so this listener.
onFailedAssertion(({ message }) => failed.add(message));

export function watchAssertions(): void {
  setAssertionMode('thorough');
  afterEach(({ task }) => {
    const assertions = takeFailedAssertions();
    const wasPlanted = isPlanted;
    isPlanted = false;
    setAssertionMode('thorough');
    // `--reporter json` shows the metadata.
    if (wasPlanted) Object.assign(task.meta, { assertions });
    else expect(assertions, 'failed assertions').toEqual([]);
  });
}

/** Returns the messages of the failures so far, which then no longer fail the test. */
export function takeFailedAssertions(): string[] {
  const messages = [...failed];
  failed.clear();
  return messages;
}

/** Lets this test's planted defect pass all assertions, so that a law must detect it. */
export function letDefectPassAssertions(): void {
  isPlanted = true;
  setAssertionMode('report-only');
}

/** Expects that `act` throws, because an assertion with this text fails. */
export function expectFailedAssertion(act: () => unknown, text: string): void {
  expect(act).toThrow(expect.objectContaining({ code: 'INTERNAL' }) as Error);
  expect(takeFailedAssertions()).toEqual([expect.stringContaining(text)]);
}
