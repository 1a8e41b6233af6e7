// The form in which the web console's user edits a value, as text or as hex, and saves it.
//
// Each save names the version that it is meant to replace (a `SeenValue`). Normally that is the
// version that editing started from. If the key has changed since, the server rejects the save with
// CONFLICT, and the user may save again over the version that is stored now.

import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import type { RequestResult, SeenValue, KeyTarget } from '../../api.js';
import { useAction } from '../calls.js';
import { editing, urlWithParams } from '../router.js';
import { FailureNotice, SegmentedControl, handleSubmit } from '../components.js';
import { fromHex, toHex, isJson, decodeUtf8, toBase64 } from './bytes.js';
import { describeWriteGuarantee } from './request.js';

/** A longer value gets a taller text area. */
const SHORT_VALUE_BYTES = 200;

/** A value that the page has loaded from the cluster. */
export interface LoadedValue {
  /** The value's version and expiry, and whether it exists. */
  readonly seen: SeenValue;
  readonly bytes: Uint8Array;
}

interface Props {
  /** The key, the consistency level and the coordinator of the put. */
  readonly target: KeyTarget;
  /** The value that editing started from. */
  readonly initial: LoadedValue;
  /**
   * The key's current version, which the page shows below the form. After a conflict, the user may
   * choose to overwrite it.
   */
  readonly currentVersion?: SeenValue | undefined;
  /** Is called with the put's result, which may be a failure that the cluster reported. */
  readonly onOutcome: (outcome: RequestResult) => void;
  readonly onCancel: () => void;
  /** Additional fields, shown above the value. */
  readonly children?: ComponentChildren;
}

interface Draft {
  readonly format: 'Text' | 'Bytes';
  readonly content: string;
}

/**
 * A text area would turn each carriage return into a line feed, so such text is edited as bytes.
 */
function toDraft(bytes: Uint8Array, preferredFormat: Draft['format'] = 'Text'): Draft {
  const text = preferredFormat === 'Text' ? decodeUtf8(bytes) : undefined;
  return text === undefined || text.includes('\r')
    ? { format: 'Bytes', content: toHex(bytes) }
    : { format: 'Text', content: text };
}

/**
 * Whether an edit turns JSON into invalid JSON. Only objects, arrays and strings count, because
 * text such as `7` may not be meant as JSON.
 */
function breaksJson(before: Uint8Array, after: Uint8Array): boolean {
  const text = decodeUtf8(before) ?? '';
  return /^\s*["[{]/.test(text) && isJson(text) && !isJson(decodeUtf8(after) ?? '');
}

/** Lets the user leave without a question. */
function stopGuarding(): void {
  editing.hasUnsavedChanges = false;
}

export function Editor({ target, initial, currentVersion, onOutcome, onCancel, children }: Props) {
  // `act` sends an API call. `failure` is its error, or one that `showError` has set.
  const { act, isBusy, failure, setFailure } = useAction();
  const form = useRef<HTMLFormElement>(null);
  const [draft, setDraft] = useState(() => toDraft(initial.bytes));
  const [ttl, setTtl] = useState('');
  // A save that would break JSON waits for "Save it anyway". This remembers which version that save
  // was to replace: the initial one, or the current one if the user chose to overwrite.
  const [versionToReplaceOnConfirm, setVersionToReplaceOnConfirm] = useState(initial.seen);
  // The effect below must not rerun for the new-key form, which passes a new empty array on every
  // render. That would erase what the user has typed. So an empty array counts as undefined.
  const initialBytesUnlessEmpty = initial.bytes.length > 0 ? initial.bytes : undefined;
  // Resets the draft and focuses the form whenever editing starts from another value.
  useLayoutEffect(() => {
    setDraft(toDraft(initial.bytes));
    form.current?.querySelector<HTMLElement>('input, textarea')?.focus();
  }, [initial.seen.version, initialBytesUnlessEmpty]);
  const isChanged = useMemo(
    () => ttl !== '' || draft.content !== toDraft(initial.bytes, draft.format).content,
    [ttl, draft],
  );
  useLayoutEffect(() => {
    editing.hasUnsavedChanges = isChanged;
    return stopGuarding;
  }, [isChanged]);
  const cancel = () => {
    stopGuarding();
    onCancel();
  };
  const showError = (message: string, code = 'USAGE', advice = '') =>
    setFailure({ code, message, advice, outcome: 'none' });
  // Returns the draft's bytes. For invalid hex, shows an error and returns undefined.
  const parseDraft = () => {
    const bytes =
      draft.format === 'Text' ? new TextEncoder().encode(draft.content) : fromHex(draft.content);
    if (bytes === undefined) showError('bytes must be pairs of hexadecimal digits');
    else setFailure(undefined);
    return bytes;
  };
  const switchFormat = (format: Draft['format']) => {
    const bytes = parseDraft();
    if (bytes === undefined) return;
    const converted = toDraft(bytes, format);
    if (converted.format !== format) showError('these bytes cannot be edited as text');
    setDraft(converted);
  };
  const save = async (versionToReplace: SeenValue, { allowBrokenJson = false } = {}) => {
    const bytes = parseDraft();
    if (bytes === undefined || isBusy) return;
    if (!allowBrokenJson && breaksJson(initial.bytes, bytes)) {
      setVersionToReplaceOnConfirm(versionToReplace);
      const advice = 'Programs that read it as JSON would fail. Nothing was saved.';
      showError('the value is no longer JSON', 'NOT_JSON', advice);
      return;
    }
    const response = await act('put', {
      ...target,
      seen: versionToReplace,
      base64: toBase64(bytes),
      ttl: ttl.trim(),
    });
    if (response.data === undefined) return;
    if (!response.data.failure) stopGuarding();
    onOutcome(response.data);
  };
  return (
    <form class="editor" ref={form} onSubmit={handleSubmit(() => save(initial.seen))}>
      {children}
      <label class="field above">
        <span>Value</span>
        <textarea
          class="mono"
          aria-label="Value to save"
          rows={initial.bytes.length > SHORT_VALUE_BYTES ? 10 : 3}
          spellcheck={false}
          value={draft.content}
          onInput={(event) => setDraft({ ...draft, content: event.currentTarget.value })}
        />
      </label>
      <FailureNotice failure={failure}>
        {failure?.code === 'CONFLICT' && currentVersion && (
          <button type="button" onClick={() => void save(currentVersion)}>
            Overwrite the value below
          </button>
        )}
        {failure?.code === 'CONFLICT' && !currentVersion && (
          <a href={urlWithParams({ key: target.key, new: '' })}>Open this key</a>
        )}
        {failure?.code === 'NOT_JSON' && (
          <button
            type="button"
            onClick={() => void save(versionToReplaceOnConfirm, { allowBrokenJson: true })}
          >
            Save it anyway
          </button>
        )}
      </FailureNotice>
      <div class="row">
        <SegmentedControl
          label="Format"
          value={draft.format}
          options={['Text', 'Bytes']}
          onChange={switchFormat}
        />
        <label class="field grow">
          <span>Expires in</span>
          <input
            size={9}
            placeholder={initial.seen.expiresAtMs ? 'unchanged' : 'never'}
            title="For example 30s, 12h, 7d or never"
            value={ttl}
            onInput={(event) => setTtl(event.currentTarget.value)}
          />
        </label>
        <button type="button" class="quiet" onClick={cancel}>
          Cancel
        </button>
        <button class="primary" aria-busy={isBusy}>
          Save at {target.level}
        </button>
      </div>
      <p class="muted small">{describeWriteGuarantee(target.level)}</p>
    </form>
  );
}
