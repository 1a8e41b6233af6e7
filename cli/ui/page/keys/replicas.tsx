// Shows each replica's copy of a key side by side in the web console, and explains which copy wins.
// The highest version wins: versions compare by time, then counter, then writer id.

import type { KeyCopiesView, ReplicaCopyView, KeyText, VersionParts } from '../../api.js';
import { useLiveQuery } from '../calls.js';
import { displayCount, displayTime } from '../format.js';
import { StatusBadge, type Tone } from '../components.js';
import { fromBase64, toHex, decodeUtf8 } from './bytes.js';

const PREVIEW_BYTES = 120;

/** What is shown in place of the preview if a replica has no value. */
const PLACEHOLDERS: Readonly<Record<ReplicaCopyView['holds'], string>> = {
  value: '',
  expired: 'an expired value',
  tombstone: 'a tombstone',
  nothing: 'no record',
  unknown: 'no response',
};

/**
 * `name` is the key, `why` is the server's sentence about which copy wins, and `differ` says
 * whether the copies differ.
 */
export function Replicas({ name, copies, why, differ }: KeyCopiesView & { name: KeyText }) {
  const responded = copies.filter(({ holds }) => holds !== 'unknown');
  const copyStatus = ({ holds, wins }: ReplicaCopyView): readonly [Tone, string] => {
    if (holds === 'unknown') return ['bad', 'unreachable'];
    if (differ && wins) return ['good', 'wins'];
    if (holds === 'nothing') return [differ ? 'warn' : 'idle', 'lacks the key'];
    if (differ) return ['warn', 'behind'];
    const isAlone = responded.length === 1 && copies.length > 1;
    return isAlone ? ['idle', 'not compared'] : ['good', 'in sync'];
  };
  const winningVersion = copies.find(({ wins }) => wins)?.version;
  return (
    <>
      <div class="replicas">
        {copies.map((copy) => {
          const [tone, label] = copyStatus(copy);
          return (
            <article key={copy.node} class={tone} aria-label={copy.node}>
              <div class="row">
                <strong class="grow clipped">{copy.node}</strong>
                <StatusBadge tone={tone}>{label}</StatusBadge>
              </div>
              <p class={copy.holds === 'value' ? 'preview mono' : 'preview muted'}>
                {copy.holds === 'value' ? (
                  <Preview name={name} copy={copy} />
                ) : (
                  PLACEHOLDERS[copy.holds]
                )}
              </p>
              {copy.version ? <Version {...copy.version} /> : <p class="muted">{copy.reason}</p>}
            </article>
          );
        })}
      </div>
      <p>
        {why}{' '}
        {differ && winningVersion && (
          <span class="muted">{explainWin(winningVersion, copies)}</span>
        )}
      </p>
    </>
  );
}

/** Explains which part of the winning version makes it higher than the runner-up. */
function explainWin(winningVersion: VersionParts, copies: readonly ReplicaCopyView[]): string {
  const runnerUp = copies
    .flatMap(({ version }) => (version && version.text < winningVersion.text ? version : []))
    .sort((a, b) => (a.text < b.text ? 1 : -1))[0];
  if (runnerUp === undefined) return '';
  const laterMs = winningVersion.wallMs - runnerUp.wallMs;
  if (laterMs > 0)
    return `It was written ${displayCount(laterMs)} ms later, by the writers’ clocks.`;
  return winningVersion.counter > runnerUp.counter
    ? 'The times are equal, and its counter is higher.'
    : 'Times and counters are equal, and its writer id is higher.';
}

function Version({ text, wallMs, counter, writer }: VersionParts) {
  return (
    <dl title={`Version ${text}`}>
      <dt>Time</dt>
      <dd>{displayTime(wallMs)}</dd>
      <dt>Counter</dt>
      <dd>{counter}</dd>
      <dt>Writer</dt>
      <dd class="mono">{writer}</dd>
    </dl>
  );
}

/** Fetches and shows the beginning of one replica's value. */
function Preview({
  name: key,
  copy: { node, version, bytes },
}: {
  name: KeyText;
  copy: ReplicaCopyView;
}) {
  const input = { key, node, maxBytes: PREVIEW_BYTES };
  const { data, failure } = useLiveQuery('value', input, { fingerprint: version?.text });
  if (failure || !data?.found) return <>…</>;
  const firstBytes = fromBase64(data.base64);
  const isTruncated = bytes > PREVIEW_BYTES;
  return (
    <bdi>{`${decodeUtf8(firstBytes, isTruncated) ?? toHex(firstBytes)}${isTruncated ? '…' : ''}`}</bdi>
  );
}
