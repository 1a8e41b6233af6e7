// A replica takes each horizon through three steps. Once it is *promised*, the replica refuses new
// writes at or below it. Once it is *sealed*, the replica refuses copies from other replicas too.
// Once it is *committed*, tombstones at or below it are *hidden*: they count as absent. A sealed
// horizon is *undecided* until it is committed or *released*, which undoes the seal.
//
// A step returns the new state, the same object if nothing changes, or undefined if it is refused.
// The last argument of a commit or release is the horizon that the calling leader had the replicas
// promise. If the replica has promised a higher one, another leader has taken over.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import {
  commitHorizon,
  compareHorizons,
  decideSealedHorizon,
  HORIZON_STATE_BYTES,
  isAtOrBelow,
  isHidden,
  isUndecided,
  mergeHorizons,
  NO_HORIZON,
  NO_HORIZONS,
  promiseHorizon,
  readHorizons,
  refusesCopy,
  releaseHorizon,
  sealHorizon,
  writeHorizons,
  type HorizonState,
} from '../../../src/core/records/horizon.js';
import { encodeRecord, headerOf, extendedHeaderOf } from '../../../src/core/records/record.js';
import { encodeVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import { LAW } from './arbitraries.js';

const KEY = Buffer.from('k');

const horizonAt = (wallMs: number): Uint8Array =>
  wallMs === 0 ? NO_HORIZON : encodeVersion({ ...ZERO_VERSION, wallMs });

function recordAt(wallMs: number, fields: { tombstone?: boolean; expiresAtMs?: number } = {}) {
  const version = { ...ZERO_VERSION, wallMs };
  return encodeRecord(KEY, { version, tombstone: false, value: KEY, ...fields });
}

/** Few different horizons, so that equal ones are common. */
const someHorizons = fc.integer({ min: 0, max: 6 }).map(horizonAt);
interface Step {
  readonly step: 'promise' | 'seal' | 'commit' | 'release';
  readonly horizon: Uint8Array;
  readonly promised: Uint8Array;
}

const anyStep: fc.Arbitrary<Step> = fc.record({
  step: fc.constantFrom('promise', 'seal', 'commit', 'release'),
  horizon: fc.integer({ min: 1, max: 6 }).map(horizonAt),
  promised: fc.integer({ min: 1, max: 6 }).map(horizonAt),
});
const steps = fc.array(anyStep, { maxLength: 30 });

function applyStep(
  state: HorizonState,
  { step, horizon, promised }: Step,
): HorizonState | undefined {
  switch (step) {
    case 'promise':
      return promiseHorizon(state, horizon);
    case 'seal':
      return sealHorizon(state, horizon);
    case 'commit':
      return commitHorizon(state, horizon, promised);
    case 'release':
      return releaseHorizon(state, horizon, promised);
  }
}

/** Arbitrary states that a sequence of steps can reach. */
const states = steps.map((taken) =>
  taken.reduce<HorizonState>((state, step) => applyStep(state, step) ?? state, NO_HORIZONS),
);

test('horizons are promised, then sealed, then committed, and only a seal is ever released', () => {
  fc.assert(
    fc.property(steps, (taken) => {
      let state: HorizonState = NO_HORIZONS;
      for (const step of taken) {
        const next = applyStep(state, step) ?? state;
        expect(compareHorizons(next.promised, next.sealed)).toBeGreaterThanOrEqual(0);
        expect(compareHorizons(next.sealed, next.committed)).toBeGreaterThanOrEqual(0);
        expect(compareHorizons(next.promised, state.promised)).toBeGreaterThanOrEqual(0);
        expect(compareHorizons(next.committed, state.committed)).toBeGreaterThanOrEqual(0);
        if (compareHorizons(next.sealed, state.sealed) < 0) {
          expect([step.step, isUndecided(state)]).toEqual(['release', true]);
        }
        state = next;
      }
    }),
    LAW,
  );
});

test('a horizon is committed only after it was sealed, and no other is sealed while it is undecided', () => {
  fc.assert(
    fc.property(states, anyStep, (state, step) => {
      const next = applyStep(state, step) ?? state;
      if (next.committed !== state.committed) expect(next.committed).toEqual(state.sealed);
      if (next.sealed !== state.sealed && step.step === 'seal') {
        expect(isUndecided(state)).toBe(false);
        expect(next.sealed).toEqual(state.promised);
      }
    }),
    LAW,
  );
});

test('a step that is not allowed is refused, and a repeated step changes nothing', () => {
  const promised = promiseHorizon(NO_HORIZONS, horizonAt(5));
  expect(promiseHorizon(promised, horizonAt(4))).toBe(promised);
  expect(sealHorizon(promised, horizonAt(4))).toBeUndefined();
  expect(commitHorizon(promised, horizonAt(5), horizonAt(5))).toBeUndefined();
  const sealed = sealHorizon(promised, horizonAt(5)) as HorizonState;
  expect(sealHorizon(sealed, horizonAt(5))).toBe(sealed);
  expect(commitHorizon(sealed, horizonAt(5), horizonAt(4))).toBeUndefined();
  expect(releaseHorizon(sealed, horizonAt(5), horizonAt(4))).toBeUndefined();
  expect(releaseHorizon(sealed, horizonAt(5), horizonAt(5))).toEqual(promised);
  const later = promiseHorizon(sealed, horizonAt(6));
  expect(sealHorizon(later, horizonAt(6))).toBeUndefined();
  const committed = commitHorizon(later, horizonAt(5), horizonAt(6)) as HorizonState;
  expect(commitHorizon(committed, horizonAt(5), horizonAt(1))).toBe(committed);
  expect(releaseHorizon(committed, horizonAt(5), horizonAt(6))).toBe(committed);
});

test('a sealed horizon is committed if any replica has committed it, and released if none has', () => {
  // The list has the committed horizon of each replica.
  expect(decideSealedHorizon(horizonAt(5), [NO_HORIZON, horizonAt(5), horizonAt(3)])).toBe(
    'commit',
  );
  expect(decideSealedHorizon(horizonAt(5), [NO_HORIZON, horizonAt(4), horizonAt(3)])).toBe(
    'release',
  );
});

test('horizons are read as they were written', () => {
  fc.assert(
    fc.property(states, (state) => {
      // The bytes before and after the state must keep their filler, 7.
      const bytes = new Uint8Array(HORIZON_STATE_BYTES + 2).fill(7);
      writeHorizons(state, bytes, 1);
      expect(readHorizons(bytes, 1)).toEqual(state);
      expect([bytes[0], bytes.at(-1)]).toEqual([7, 7]);
    }),
    LAW,
  );
});

test('merging two horizon states gives a valid state, in either order', () => {
  fc.assert(
    fc.property(states, states, (a, b) => {
      const merged = mergeHorizons(a, b);
      expect(mergeHorizons(b, a)).toEqual(merged);
      expect(mergeHorizons(merged, a)).toEqual(merged);
      expect(compareHorizons(merged.promised, merged.sealed)).toBeGreaterThanOrEqual(0);
      expect(compareHorizons(merged.sealed, merged.committed)).toBeGreaterThanOrEqual(0);
    }),
    LAW,
  );
});

test('NO_HORIZON is below every version, and other horizons compare as versions do', () => {
  expect(isAtOrBelow(recordAt(0), NO_HORIZON)).toBe(false);
  expect(compareHorizons(NO_HORIZON, horizonAt(1))).toBeLessThan(0);
  expect(compareHorizons(NO_HORIZON, NO_HORIZON)).toBe(0);
  fc.assert(
    fc.property(someHorizons, fc.integer({ min: 1, max: 6 }), (horizon, wallMs) => {
      expect(isAtOrBelow(recordAt(wallMs), horizon)).toBe(
        compareHorizons(horizonAt(wallMs), horizon) <= 0,
      );
    }),
    LAW,
  );
});

test('a horizon hides tombstones and records that expired before it, and no others', () => {
  const horizon = horizonAt(5);
  expect(isHidden(recordAt(5, { tombstone: true }), horizon)).toBe(true);
  expect(isHidden(recordAt(6, { tombstone: true }), horizon)).toBe(false);
  expect(isHidden(recordAt(1, { tombstone: true }), NO_HORIZON)).toBe(false);
  expect(isHidden(recordAt(1), horizon)).toBe(false);
  for (const [at, expiresAtMs, hidden] of [
    [1, 5, true],
    [1, 6, false],
    [6, 6, false],
  ] as const) {
    const record = recordAt(at, { expiresAtMs });
    expect(isHidden(record, horizon)).toBe(hidden);
    expect(isHidden(extendedHeaderOf(record), horizon)).toBe(hidden);
    // A header does not say when its record expires.
    expect(isHidden(headerOf(record), horizon)).toBe(false);
  }
});

test('a copy below the seal is accepted only from a replica that has committed a horizon as high', () => {
  const state = { promised: horizonAt(6), sealed: horizonAt(5), committed: horizonAt(2) };
  for (const [at, sourceHorizonMs, refused] of [
    [5, 0, true],
    [5, 4, true],
    [5, 5, false],
    [1, 2, true],
    [1, 6, false],
    [6, 0, false],
  ] as const) {
    expect(refusesCopy(state, recordAt(at), horizonAt(sourceHorizonMs))).toBe(refused);
  }
});
