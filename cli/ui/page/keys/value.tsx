// Shows a key's value in the web console as JSON, text or a hex dump, with its size and expiry.

import { useMemo, useState } from 'preact/hooks';
import { formatBytes, formatDuration } from '../../../output/format.js';
import type { HeldCopy } from '../../api.js';
import { time } from '../format.js';
import { Card, Segments } from '../parts.js';
import { hexDump, indentJson, isJson, textOf } from './bytes.js';

/** Browsers are slow to lay out a megabyte of text, so more than this is shown only on request. */
const FIRST_PART = 16_384;

type Format = 'JSON' | 'Text' | 'Bytes';

export function Value({ bytes, copy }: { bytes: Uint8Array; copy: HeldCopy }) {
  const [wanted, setWanted] = useState<Format>();
  const [isWhole, setWhole] = useState(false);
  const text = useMemo(() => textOf(bytes), [bytes]);
  const formats = useMemo((): Format[] => {
    if (text === undefined) return ['Bytes'];
    return isJson(text) ? ['JSON', 'Text', 'Bytes'] : ['Text', 'Bytes'];
  }, [text]);
  const format = formats.find((each) => each === wanted) ?? formats[0] ?? 'Bytes';
  const end = isWhole ? undefined : FIRST_PART;
  const shown = useMemo(() => {
    if (format === 'Bytes' || text === undefined) return hexDump(bytes.subarray(0, end));
    return format === 'JSON' ? indentJson(text).slice(0, end && 4 * end) : text.slice(0, end);
  }, [bytes, format, end]);
  const expiry =
    copy.expiresAtMs &&
    `expires in ${formatDuration(Math.max(copy.expiresAtMs - Date.now(), 0))}, at ${time(copy.expiresAtMs).slice(0, -4)}`;
  return (
    <Card
      title="Value"
      note={`${formatBytes(bytes.length)}, ${expiry ?? 'does not expire'}`}
      aside={<Segments label="Show as" value={format} options={formats} onChange={setWanted} />}
    >
      <pre class={`value ${format === 'Bytes' ? 'dump' : ''}`} tabIndex={0}>
        {shown}
      </pre>
      {!isWhole && bytes.length > FIRST_PART && (
        <p class="row">
          <span class="grow muted">This is the beginning of the value.</span>
          <button onClick={() => setWhole(true)}>Show all</button>
        </p>
      )}
    </Card>
  );
}
