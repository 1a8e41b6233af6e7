// Shows each replica's copy of a key side by side in the web console, and explains which copy wins.
// The highest version wins: versions compare by time, then counter, then writer id.

import type { Copies, HeldCopy, KeyText, VersionParts } from '../../api.js';
import { useLive } from '../calls.js';
import { count, time } from '../format.js';
import { Status, type Tone } from '../parts.js';
import { fromBase64, hexOf, textOf } from './bytes.js';

const PREVIEW_BYTES = 120;

/** What is shown in place of the preview if a replica has no value. */
const INSTEAD: Readonly<Record<HeldCopy['holds'], string>> = {
  value: '',
  expired: 'an expired value',
  tombstone: 'a tombstone',
  nothing: 'no record',
  unknown: 'no answer',
};

export function Replicas({ name, copies, why, differ }: Copies & { name: KeyText }) {
  const standing = ({ holds, wins }: HeldCopy): readonly [Tone, string] => {
    if (holds === 'unknown') return ['bad', 'unreachable'];
    if (!differ) return ['good', 'in sync'];
    return wins ? ['good', 'wins'] : ['warn', 'behind'];
  };
  const winning = copies.find(({ wins }) => wins)?.version;
  return (
    <>
      <div class="replicas">
        {copies.map((copy) => {
          const [tone, word] = standing(copy);
          return (
            <article key={copy.node} class={tone} aria-label={copy.node}>
              <div class="row">
                <strong class="grow clipped">{copy.node}</strong>
                <Status tone={tone}>{word}</Status>
              </div>
              <p class={copy.holds === 'value' ? 'preview mono' : 'preview muted'}>
                {copy.holds === 'value' ? <Preview name={name} copy={copy} /> : INSTEAD[copy.holds]}
              </p>
              {copy.version ? <Version {...copy.version} /> : <p class="muted">{copy.reason}</p>}
            </article>
          );
        })}
      </div>
      <p>
        {why} {differ && winning && <span class="muted">{margin(winning, copies)}</span>}
      </p>
    </>
  );
}

/** Explains which part of the winning version makes it higher than the runner-up. */
function margin(winning: VersionParts, copies: readonly HeldCopy[]): string {
  const second = copies
    .flatMap(({ version }) => (version && version.text < winning.text ? version : []))
    .sort((a, b) => (a.text < b.text ? 1 : -1))[0];
  if (second === undefined) return '';
  const laterMs = winning.wallMs - second.wallMs;
  if (laterMs > 0) return `It was written ${count(laterMs)} ms later, by the writers’ clocks.`;
  return winning.counter > second.counter
    ? 'The times are equal, and its counter is higher.'
    : 'Times and counters are equal, and its writer id is higher.';
}

function Version({ text, wallMs, counter, writer }: VersionParts) {
  return (
    <dl title={`Version ${text}`}>
      <dt>Time</dt>
      <dd>{time(wallMs)}</dd>
      <dt>Counter</dt>
      <dd>{counter}</dd>
      <dt>Writer</dt>
      <dd class="mono">{writer}</dd>
    </dl>
  );
}

function Preview({ name: key, copy: { node, version, bytes } }: { name: KeyText; copy: HeldCopy }) {
  const input = { key, node, maxBytes: PREVIEW_BYTES };
  const { data, failure } = useLive('value', input, { fingerprint: version?.text });
  if (failure || !data?.found) return <>…</>;
  const start = fromBase64(data.base64);
  const isCut = bytes > PREVIEW_BYTES;
  return <bdi>{`${textOf(start, isCut) ?? hexOf(start)}${isCut ? '…' : ''}`}</bdi>;
}
