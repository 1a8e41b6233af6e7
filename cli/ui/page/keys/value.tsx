// Shows a key's value in the web console as JSON, text or a hex dump, with its size and expiry.

import { useMemo, useState } from 'preact/hooks';
import { formatBytes, formatDuration } from '../../../output/format.js';
import type { ReplicaCopyView } from '../../api.js';
import { displaySecond } from '../format.js';
import { Card, SegmentedControl } from '../components.js';
import { hexDump, indentJson, isJson, decodeUtf8 } from './bytes.js';

/** Browsers are slow to lay out a megabyte of text, so more than this is shown only on request. */
const INITIAL_LENGTH = 16_384;

type Format = 'JSON' | 'Text' | 'Bytes';

export function Value({ bytes, copy }: { bytes: Uint8Array; copy: ReplicaCopyView }) {
  const [preferredFormat, setPreferredFormat] = useState<Format>();
  const [showsAll, setShowsAll] = useState(false);
  const text = useMemo(() => decodeUtf8(bytes), [bytes]);
  const formats = useMemo((): Format[] => {
    if (text === undefined) return ['Bytes'];
    return isJson(text) ? ['JSON', 'Text', 'Bytes'] : ['Text', 'Bytes'];
  }, [text]);
  const format = formats.find((each) => each === preferredFormat) ?? formats[0] ?? 'Bytes';
  const lengthLimit = showsAll ? undefined : INITIAL_LENGTH;
  const displayText = useMemo(() => {
    if (format === 'Bytes' || text === undefined) return hexDump(bytes.subarray(0, lengthLimit));
    // Indentation lengthens JSON, so it may show four times as many characters.
    return format === 'JSON'
      ? indentJson(text).slice(0, lengthLimit && 4 * lengthLimit)
      : text.slice(0, lengthLimit);
  }, [bytes, format, lengthLimit]);
  const expiry =
    copy.expiresAtMs &&
    `expires in ${formatDuration(Math.max(copy.expiresAtMs - Date.now(), 0))}, at ${displaySecond(copy.expiresAtMs)}`;
  return (
    <Card
      title="Value"
      note={`${formatBytes(bytes.length)}, ${expiry ?? 'does not expire'}`}
      actions={
        <SegmentedControl
          label="Show as"
          value={format}
          options={formats}
          onChange={setPreferredFormat}
        />
      }
    >
      <pre class={`value ${format === 'Bytes' ? 'dump' : ''}`} tabIndex={0}>
        {displayText}
      </pre>
      {!showsAll && bytes.length > INITIAL_LENGTH && (
        <p class="row">
          <span class="grow muted">Only the start of the value is shown.</span>
          <button onClick={() => setShowsAll(true)}>Show all</button>
        </p>
      )}
    </Card>
  );
}
