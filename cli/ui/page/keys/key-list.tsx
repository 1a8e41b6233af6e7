// The list pane of the web console's Keys view: a paged key browser that treats `/` as a folder
// separator, and reloads whenever the data changes.

import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { KeyPage, KeyRow, KeyText } from '../../api.js';
import { toDisplayKey } from '../../key-text.js';
import { urlWithParams, replaceParams, type ViewProps } from '../router.js';
import { useLiveQuery } from '../calls.js';
import { displayTime } from '../format.js';
import { QueryResult, EmptyState, Card, KeyInput, Pager, handleSubmit } from '../components.js';

/** A key is highlighted for this long after it was written. */
const JUST_WRITTEN_MS = 2_000;
const msUntilRefresh = ({ rows }: KeyPage) => msUntilExpiry(rows);

export function KeyList({ cluster, params }: ViewProps) {
  // The URL's parameters: `from` is the page's first key, or empty for the first page. `via` is the
  // node that lists the keys, or empty for any. `key` is the selected key. The links below also set
  // or clear `new`, which opens the form for a new key, and `draft`, which prefills the editor.
  const { prefix = '', from = '', via = '' } = params;
  // A partition's fingerprint changes with its data, so any write reloads the list.
  const fingerprint = cluster.partitions.map((each) => each.fingerprint).join();
  const live = useLiveQuery(
    'keys',
    { prefix, from, via },
    { fingerprint, everyMs: msUntilRefresh },
  );
  const list = useRef<HTMLUListElement>(null);
  // Another page or folder is shown from its top. A refresh of the same one keeps the position.
  useLayoutEffect(() => {
    if (!live.isLoading) list.current?.scrollTo(0, 0);
  }, [live.isLoading]);
  // Enter opens the typed key, unless the list shows that it is only the prefix of other keys.
  const [enteredKey, setEnteredKey] = useState<KeyText>();
  useEffect(() => {
    if (enteredKey === undefined || live.isLoading) return;
    setEnteredKey(undefined);
    const first = live.failure || from ? undefined : live.data?.rows[0];
    const isOnlyPrefix = first !== undefined && first.key !== enteredKey;
    if (!isOnlyPrefix) replaceParams({ key: enteredKey, new: '' });
  }, [enteredKey, live.isLoading]);
  const renderRow = ({ key, version }: KeyRow) => {
    const isFolder = !version;
    const isSelected = key === params.key;
    // A new version changes the element's key, which re-creates the row and replays its highlight.
    // The selected row keeps its element.
    const elementKey = `${key} ${isSelected ? 'true' : version?.text}`;
    return (
      <li key={elementKey}>
        <a
          class={version && Date.now() - version.wallMs < JUST_WRITTEN_MS ? 'just-written' : ''}
          href={urlWithParams(isFolder ? { prefix: key, from: '' } : { key, new: '', draft: '' })}
          aria-current={version && isSelected}
          title={toDisplayKey(key)}
        >
          <bdi class="mono grow clipped">
            {formatLastSegment(key, isFolder) || '(the folder itself)'}
          </bdi>
          <span class="muted">{version ? formatShortTime(version.wallMs) : '›'}</span>
        </a>
      </li>
    );
  };
  const next = live.failure ? undefined : live.data?.next;
  return (
    <Card
      title="Keys"
      class="key-list"
      actions={
        !cluster.readOnly && (
          <a class="button" href={urlWithParams({ new: '1', draft: '' })}>
            New key
          </a>
        )
      }
    >
      <form role="search" onSubmit={handleSubmit(() => prefix && setEnteredKey(prefix))}>
        <KeyInput
          aria-label="Prefix"
          placeholder="Prefix, or full key + Enter"
          name={prefix}
          onKey={(key) => replaceParams({ prefix: key, from: '' })}
        />
      </form>
      <Breadcrumbs prefix={prefix} />
      <QueryResult live={live}>
        {({ rows }) =>
          rows.length > 0 ? (
            <ul ref={list} aria-busy={live.isLoading}>
              {rows.map(renderRow)}
            </ul>
          ) : next !== undefined ? (
            <EmptyState title="All keys on this page are deleted">
              Press Next to continue.
            </EmptyState>
          ) : (
            <EmptyState title={prefix || from ? 'No keys here' : 'No keys yet'}>
              Keys appear as soon as they are written.
            </EmptyState>
          )
        }
      </QueryResult>
      <Pager key={prefix} from={from} next={next} isLoading={live.isLoading}>
        {live.data && `Listed from ${live.data.via}`}
      </Pager>
    </Card>
  );
}

/** Formats a time of today without its milliseconds, and any other time as only its date. */
function formatShortTime(wallMs: number): string {
  // `displayTime` gives a time for today, and "date, time" for any other day.
  return displayTime(wallMs).replace(/,.*|\.\d+$/, '');
}

/** Returns the last path segment of a key, or of a folder including its slash. */
function formatLastSegment(key: KeyText, isFolder: boolean): string {
  const withoutFolderSlash = isFolder ? key.slice(0, -1) : key;
  return toDisplayKey(key.slice(withoutFolderSlash.lastIndexOf('/') + 1));
}

/**
 * Returns the delay until the first row expires, clamped to between 0.5 and 60 s. An expiry changes
 * no partition fingerprint, so the page must schedule that refresh itself.
 */
export function msUntilExpiry(rows: readonly Pick<KeyRow, 'expiresAtMs'>[]): number | undefined {
  const soonestMs = Math.min(...rows.map(({ expiresAtMs = Infinity }) => expiresAtMs)) - Date.now();
  return soonestMs === Infinity ? undefined : Math.min(Math.max(soonestMs, 500), 60_000);
}

function Breadcrumbs({ prefix }: { prefix: KeyText }) {
  const folders = prefix.match(/[^/]*\//g) ?? [];
  return (
    <nav class="crumbs" aria-label="Folders">
      {['', ...folders].map((folder, index) => (
        <a key={index} href={urlWithParams({ prefix: folders.slice(0, index).join(''), from: '' })}>
          <bdi>{index === 0 ? 'All keys' : toDisplayKey(folder)}</bdi>
        </a>
      ))}
    </nav>
  );
}
