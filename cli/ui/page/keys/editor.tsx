// The form in which the web console's user edits a value, as text or as hex, and saves it. The
// server rejects the save with CONFLICT if the key has changed since the user saw it.

import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { RequestResult, SeenValue, KeyTarget } from '../../api.js';
import { useAct } from '../calls.js';
import { FailureNotice, Segments, submitting } from '../parts.js';
import { fromHex, hexOf, isJson, textOf, toBase64 } from './bytes.js';
import { promiseOf } from './request.js';

/** A value as it was displayed, with its version. */
export interface Shown {
  readonly seen: SeenValue;
  readonly bytes: Uint8Array;
}

interface Props {
  readonly target: KeyTarget;
  /** The value that editing started from. */
  readonly start: Shown;
  /** The value that is displayed now. After a conflict, the user may choose to overwrite it. */
  readonly newest?: SeenValue | undefined;
  readonly onOutcome: (outcome: RequestResult) => void;
  readonly onCancel: () => void;
  readonly children?: ComponentChildren;
}

interface Draft {
  readonly format: 'Text' | 'Bytes';
  readonly typed: string;
}

/** A text area would turn each carriage return into a line feed, so such text is edited as bytes. */
function draftOf(bytes: Uint8Array, wanted: Draft['format'] = 'Text'): Draft {
  const text = wanted === 'Text' ? textOf(bytes) : undefined;
  return text === undefined || text.includes('\r')
    ? { format: 'Bytes', typed: hexOf(bytes) }
    : { format: 'Text', typed: text };
}

/**
 * Whether an edit turns JSON into invalid JSON. Only objects, arrays and strings count, because
 * text such as `7` may not be meant as JSON.
 */
function breaksJson(before: Uint8Array, after: Uint8Array): boolean {
  const text = textOf(before) ?? '';
  return /^\s*["[{]/.test(text) && isJson(text) && !isJson(textOf(after) ?? '');
}

export function Editor({ target, start, newest, onOutcome, onCancel, children }: Props) {
  const { act, isBusy, failure, setFailure } = useAct();
  const form = useRef<HTMLFormElement>(null);
  const [draft, setDraft] = useState(() => draftOf(start.bytes));
  const [ttl, setTtl] = useState('');
  /** While a save waits for confirmation: the value that it would replace. */
  const [askedFor, setAskedFor] = useState(start.seen);
  useLayoutEffect(() => {
    setDraft(draftOf(start.bytes));
    form.current?.querySelector<HTMLElement>('input, textarea')?.focus();
  }, [start.seen.version, start.bytes.length > 0 && start.bytes]);
  const refuse = (message: string, code = 'USAGE', advice = '') =>
    setFailure({ code, message, advice, outcome: 'none' });
  const typedBytes = () => {
    const bytes =
      draft.format === 'Text' ? new TextEncoder().encode(draft.typed) : fromHex(draft.typed);
    if (bytes === undefined) refuse('bytes must be pairs of hexadecimal digits');
    else setFailure(undefined);
    return bytes;
  };
  const convert = (format: Draft['format']) => {
    const bytes = typedBytes();
    if (bytes === undefined) return;
    const converted = draftOf(bytes, format);
    if (converted.format !== format) refuse('these bytes cannot be edited as text');
    setDraft(converted);
  };
  const save = async (seen: SeenValue, isSure = false) => {
    const bytes = typedBytes();
    if (bytes === undefined || isBusy) return;
    if (!isSure && breaksJson(start.bytes, bytes)) {
      setAskedFor(seen);
      const advice = 'Programs that read it as JSON would fail. Nothing was saved.';
      refuse('the value is no longer JSON', 'NOT_JSON', advice);
      return;
    }
    const answer = await act('put', { ...target, seen, base64: toBase64(bytes), ttl: ttl.trim() });
    if (answer.data) onOutcome(answer.data);
  };
  return (
    <form class="editor" ref={form} onSubmit={submitting(() => save(start.seen))}>
      {children}
      <label class="field above">
        <span>Value</span>
        <textarea
          class="mono"
          aria-label="Value to save"
          rows={start.bytes.length > 200 ? 10 : 3}
          spellcheck={false}
          value={draft.typed}
          onInput={(event) => setDraft({ ...draft, typed: event.currentTarget.value })}
        />
      </label>
      <FailureNotice failure={failure}>
        {failure?.code === 'CONFLICT' && newest && (
          <button type="button" onClick={() => void save(newest)}>
            Replace what is shown below
          </button>
        )}
        {failure?.code === 'NOT_JSON' && (
          <button type="button" onClick={() => void save(askedFor, true)}>
            Save it anyway
          </button>
        )}
      </FailureNotice>
      <div class="row">
        <Segments
          label="Format"
          value={draft.format}
          options={['Text', 'Bytes']}
          onChange={convert}
        />
        <label class="field grow">
          <span>Expires in</span>
          <input
            size={9}
            placeholder={start.seen.expiresAtMs ? 'as before' : 'never'}
            title="For example 30s, 12h, 7d or never"
            value={ttl}
            onInput={(event) => setTtl(event.currentTarget.value)}
          />
        </label>
        <button type="button" class="quiet" onClick={onCancel}>
          Cancel
        </button>
        <button class="primary" aria-busy={isBusy}>
          Save at {target.level}
        </button>
      </div>
      <p class="muted small">{promiseOf(target.level)}</p>
    </form>
  );
}
