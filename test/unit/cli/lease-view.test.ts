import { describe, expect, test } from 'vitest';
import { formatWaitingMessage } from '../../../cli/output/lease-view.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Entry } from '../../../src/index.js';

const versionAt = (wallMs: number) => ({ wallMs, logical: 0, writerHi: 0, writerLo: 1 });
const RENEWED_MS = 1_700_000_005_000;

function entry(value: string): Entry<Uint8Array> {
  return {
    key: Buffer.from('lock/jobs'),
    keyText: 'lock/jobs',
    value: Buffer.from(value),
    version: versionAt(RENEWED_MS),
  };
}

describe('the message while waiting for a lock', () => {
  test('says who holds it, since when, and when it is free if the holder has died', () => {
    // The token dates from the acquisition, 5 s before the renewal. `value` is the holder's name.
    const token = formatVersion(versionAt(1_700_000_000_000));
    const record = { holder: 'x', ttlMs: 10_000, token, value: 'db1:4711' };
    expect(
      formatWaitingMessage('lock jobs', entry(JSON.stringify(record)), RENEWED_MS + 2_000),
    ).toBe(
      'waiting for lock jobs: held by db1:4711 since 2023-11-14T22:13:20.000Z, renewed 2 s ago, expires 10 s after its last renewal',
    );
  });

  test('works without a name or a renewal, and with a holder whose clock is ahead', () => {
    const record = { holder: 'x', ttlMs: 500 };
    expect(formatWaitingMessage('lock jobs', entry(JSON.stringify(record)), RENEWED_MS - 1)).toBe(
      'waiting for lock jobs: held since 2023-11-14T22:13:25.000Z, renewed 0 ms ago, expires 500 ms after its last renewal',
    );
  });

  test.each(['', 'null', '7', '{"value":7,"ttlMs":"x","token":"y"}'])(
    'says only the time if the key holds %j, which is not a lock',
    (value) => {
      expect(formatWaitingMessage('lock jobs', entry(value), RENEWED_MS)).toBe(
        'waiting for lock jobs: held since 2023-11-14T22:13:25.000Z, renewed 0 ms ago',
      );
    },
  );

  test('names no holder if there is none any more', () => {
    expect(formatWaitingMessage('lock jobs', undefined, 0)).toBe('waiting for lock jobs');
  });
});
