// The list pane of the web console's Keys view: a paged key browser that treats `/` as a folder
// separator, and reloads whenever the data changes.

import { useEffect, useState } from 'preact/hooks';
import type { KeyPage, KeyRow, KeyText } from '../../api.js';
import { typedOf } from '../../key-text.js';
import { addressWith, amend, type ViewProps } from '../address.js';
import { useLive } from '../calls.js';
import { time } from '../format.js';
import { Await, Blank, Card, KeyInput, submitting } from '../parts.js';

/** A key is highlighted for this long after it was written. */
const JUST_WRITTEN_MS = 2_000;
const everyMs = ({ rows }: KeyPage) => untilExpiry(rows);

export function KeyList({ cluster, params }: ViewProps) {
  const { prefix = '', from = '', via = '' } = params;
  const fingerprint = cluster.partitions.map((each) => each.fingerprint).join();
  const live = useLive('keys', { prefix, from, via }, { fingerprint, everyMs });
  /** The start keys of the previous pages, for the Previous button. */
  const [earlier, setEarlier] = useState<readonly KeyText[]>([]);
  useEffect(() => setEarlier([]), [prefix]);
  const turn = (to: KeyText | undefined, trail: readonly KeyText[]) => {
    setEarlier(trail);
    amend({ from: to });
  };
  // A row without a version is a folder.
  const row = ({ key, version }: KeyRow) => (
    <li key={`${key} ${key === params.key || version?.text}`}>
      <a
        class={version && Date.now() - version.wallMs < JUST_WRITTEN_MS ? 'just-written' : ''}
        href={addressWith(version ? { key, new: '', draft: '' } : { prefix: key, from: '' })}
        aria-current={version && key === params.key}
        title={typedOf(key)}
      >
        <bdi class="mono grow clipped">{labelOf(key, !version) || '(the folder itself)'}</bdi>
        <span class="muted">{version ? time(version.wallMs).replace(/,.*|\.\d+$/, '') : '›'}</span>
      </a>
    </li>
  );
  const next = live.failure ? undefined : live.data?.next;
  return (
    <Card
      title="Keys"
      class="key-list"
      aside={
        !cluster.readOnly && (
          <a class="button" href={addressWith({ new: '1', draft: '' })}>
            New key
          </a>
        )
      }
    >
      <form role="search" onSubmit={submitting(() => prefix && amend({ key: prefix, new: '' }))}>
        <KeyInput
          aria-label="Prefix"
          placeholder="Prefix, or a key and Enter"
          name={prefix}
          onKey={(key) => amend({ prefix: key, from: '' })}
        />
      </form>
      <Crumbs prefix={prefix} />
      <Await live={live}>
        {({ rows }) =>
          rows.length > 0 ? (
            <ul aria-busy={live.isLoading}>{rows.map(row)}</ul>
          ) : next !== undefined ? (
            <Blank title="Only deleted keys so far">Press Next to look further.</Blank>
          ) : (
            <Blank title={prefix || from ? 'No keys here' : 'No keys yet'}>
              Keys appear as soon as they are written.
            </Blank>
          )
        }
      </Await>
      <footer class="row">
        <span class="grow muted">{live.data && `As ${live.data.via} sees them`}</span>
        <button disabled={from === ''} onClick={() => turn(earlier.at(-1), earlier.slice(0, -1))}>
          {from !== '' && earlier.length === 0 ? 'First' : 'Previous'}
        </button>
        <button
          disabled={next === undefined}
          onClick={() => live.isLoading || turn(next, [...earlier, from])}
        >
          Next
        </button>
      </footer>
    </Card>
  );
}

/** Returns the last path segment of a key, or of a folder including its slash. */
function labelOf(key: KeyText, isFolder: boolean): string {
  return typedOf(key.slice((isFolder ? key.slice(0, -1) : key).lastIndexOf('/') + 1));
}

/**
 * Returns the delay until the first row expires, clamped to between 0.5 and 60 s. An expiry changes
 * no partition fingerprint, so the page must schedule that refresh itself.
 */
export function untilExpiry(rows: readonly Pick<KeyRow, 'expiresAtMs'>[]): number | undefined {
  const soonestMs = Math.min(...rows.map(({ expiresAtMs = Infinity }) => expiresAtMs)) - Date.now();
  return soonestMs === Infinity ? undefined : Math.min(Math.max(soonestMs, 500), 60_000);
}

function Crumbs({ prefix }: { prefix: KeyText }) {
  const folders = prefix.match(/[^/]*\//g) ?? [];
  return (
    <nav class="crumbs" aria-label="Folders">
      {['', ...folders].map((folder, at) => (
        <a key={at} href={addressWith({ prefix: folders.slice(0, at).join(''), from: '' })}>
          <bdi>{at === 0 ? 'All keys' : typedOf(folder)}</bdi>
        </a>
      ))}
    </nav>
  );
}
