// The detail pane of the web console's Keys view. It shows one key's newest value and each
// replica's copy, and lets the user get, edit or delete the key.

import { useEffect, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import type {
  KeyCopiesView,
  ReplicaCopyView,
  KeyText,
  RequestResult,
  SeenValue,
  KeyTarget,
} from '../../api.js';
import { decodeKeyText, toDisplayKey } from '../../key-text.js';
import { replaceParams, type ViewProps } from '../router.js';
import { useAction, useLiveQuery } from '../calls.js';
import {
  QueryResult,
  EmptyState,
  Card,
  FailureNotice,
  Loading,
  MaybeOutdated,
  FailureState,
} from '../components.js';
import { fromBase64 } from './bytes.js';
import { Editor, type LoadedValue } from './editor.js';
import { msUntilExpiry } from './key-list.js';
import { Replicas } from './replicas.js';
import {
  describeWriteGuarantee,
  Receipt,
  RequestOptionsPicker,
  parseRequestOptions,
} from './request.js';
import { Value } from './value.js';

/** How often to poll while a replica does not respond. Nothing tells the page when it is back. */
const UNKNOWN_COPY_POLL_MS = 1_000;
const UNKNOWN_PARTITION = -1;

const isUnknown = ({ holds }: ReplicaCopyView) => holds === 'unknown';

/** Returns the delay until the copies should be fetched again, or undefined if they need not be. */
function refreshDelayMs({ copies }: KeyCopiesView): number | undefined {
  if (copies.some(isUnknown)) return UNKNOWN_COPY_POLL_MS;
  return msUntilExpiry(copies.filter(({ holds }) => holds === 'value'));
}

interface Props extends ViewProps {
  /** The key. Preact reserves the prop name `key`. */
  readonly name: KeyText;
  /** The result of the user's last request on this key. */
  readonly outcome: RequestResult | undefined;
  readonly onOutcome: (outcome: RequestResult | undefined) => void;
}

export function KeyDetail({ name: key, cluster, params, outcome, onOutcome }: Props) {
  // The copies are refetched when the fingerprint of the key's partition changes, as it does
  // whenever a replica's data changes. The first response names the partition.
  const [partition, setPartition] = useState(UNKNOWN_PARTITION);
  const fingerprint = cluster.partitions[partition]?.fingerprint;
  const query = useLiveQuery('copies', { key }, { fingerprint, everyMs: refreshDelayMs });
  useEffect(() => setPartition(query.data?.partition ?? UNKNOWN_PARTITION), [query.data]);
  const { act, isBusy, failure } = useAction();
  // The newest value, once `WinningValue` has fetched it.
  const [loadedValue, setLoadedValue] = useState<LoadedValue>();
  // The value that the open editor started from. Undefined while the editor is closed.
  const [valueBeingEdited, setValueBeingEdited] = useState<LoadedValue>();
  // The version that the open confirmation dialog would delete.
  const [versionToDelete, setVersionToDelete] = useState<SeenValue>();
  const target = { key, ...parseRequestOptions(params) };
  // The copy with the highest version, which may be a tombstone or an expired value.
  const winner = query.data?.copies.find(({ wins }) => wins);
  const hasValue = winner?.holds === 'value';
  // `seen` identifies what the user is looking at: whether the key exists, and its version.
  const absentValue = {
    seen: { found: false, version: winner?.version?.text },
    bytes: new Uint8Array(),
  };
  // What Edit and Delete act on, or undefined while loading. Its `seen` version is sent with the
  // write, which is rejected if a replica has a newer version.
  const displayed = hasValue ? loadedValue : query.data && absentValue;
  const showResult = ({ data }: { data?: RequestResult | undefined }) => onOutcome(data);
  const startEditing = (from: LoadedValue) => {
    setValueBeingEdited(from);
    onOutcome(undefined);
  };
  // The `draft` URL parameter opens the editor with a prefilled value. That must wait until the
  // user's last write is displayed, or the save would conflict with that write. Version strings
  // sort in version order, and the empty string (no version) sorts first.
  const showsLastWrite =
    displayed && (displayed.seen.version ?? '') >= (outcome?.version?.text ?? '');
  useEffect(() => {
    if (params.draft === undefined || !showsLastWrite || cluster.readOnly) return;
    startEditing({ ...displayed, bytes: decodeKeyText(params.draft) });
    replaceParams({ draft: '' });
  }, [params.draft, showsLastWrite]);
  return (
    <>
      <section class="card" aria-label="Key">
        <h1 class="key-name mono">
          <bdi>{toDisplayKey(key)}</bdi>
        </h1>
        <div class="row wrap">
          <RequestOptionsPicker cluster={cluster} params={params} />
          <span class="grow" />
          <button aria-busy={isBusy} onClick={() => void act('get', target).then(showResult)}>
            Get
          </button>
          {!cluster.readOnly && (
            <>
              <button
                disabled={!displayed || !!valueBeingEdited}
                onClick={() => displayed && startEditing(displayed)}
              >
                Edit
              </button>
              <button
                disabled={!displayed?.seen.found}
                onClick={() => setVersionToDelete(displayed?.seen)}
              >
                Delete
              </button>
            </>
          )}
        </div>
        <FailureNotice failure={failure} />
        {valueBeingEdited && (
          <Editor
            target={target}
            initial={valueBeingEdited}
            currentVersion={displayed?.seen}
            onOutcome={(data) => {
              showResult({ data });
              if (!data.failure) setValueBeingEdited(undefined);
            }}
            onCancel={() => setValueBeingEdited(undefined)}
          />
        )}
      </section>
      {outcome && <Receipt outcome={outcome} isSuperseded={isSuperseded(outcome, winner)} />}
      <Card title="Replicas" note={query.data && `partition ${query.data.partition}`}>
        <QueryResult live={query}>{(copies) => <Replicas name={key} {...copies} />}</QueryResult>
      </Card>
      <MaybeOutdated asOfMs={query.failure && query.askedAtMs}>
        {hasValue && <WinningValue name={key} copy={winner} onLoaded={setLoadedValue} />}
        {query.data && !hasValue && !valueBeingEdited && (
          <div class="card">
            <EmptyState
              title={
                ABSENCE_TITLES[winner?.holds ?? ''] ?? describeMissingRecord(query.data.copies)
              }
            />
          </div>
        )}
      </MaybeOutdated>
      {versionToDelete && (
        <ConfirmDelete
          target={target}
          onClose={(isConfirmed) => {
            setVersionToDelete(undefined);
            if (isConfirmed)
              void act('delete', { ...target, seen: versionToDelete }).then(showResult);
          }}
        />
      )}
    </>
  );
}

/** Whether the value that a request read or wrote has been replaced, deleted or has expired. */
function isSuperseded(outcome: RequestResult, winner: ReplicaCopyView | undefined): boolean {
  if (outcome.failure || outcome.isShadowed || winner?.version === undefined) return false;
  const hasExpired = winner.holds === 'expired' && outcome.preview !== undefined;
  // A get of an absent key may return no version.
  if (outcome.version === undefined) return winner.holds === 'value';
  return hasExpired || winner.version.text > outcome.version.text;
}

const ABSENCE_TITLES: Readonly<Record<string, string>> = {
  tombstone: 'This key was deleted',
  expired: 'This value has expired',
};

function describeMissingRecord(copies: readonly ReplicaCopyView[]): string {
  if (copies.every(isUnknown)) return 'No replica has responded';
  return copies.some(isUnknown)
    ? 'No replica that responded has this key'
    : 'This key does not exist';
}

/**
 * Shows the newest value. It may be large, so it is fetched again only when its version changes.
 */
function WinningValue(props: {
  name: KeyText;
  copy: ReplicaCopyView;
  onLoaded: (displayed?: LoadedValue) => void;
}) {
  const { name: key, copy, onLoaded } = props;
  const fingerprint = copy.version?.text;
  const { data, failure } = useLiveQuery('value', { key, node: copy.node }, { fingerprint });
  const { base64 = '', ...seen } = data ?? { found: false };
  const bytes = useMemo(() => fromBase64(base64), [base64]);
  // Runs before the value is painted, so that a click always acts on the version that is shown.
  useLayoutEffect(() => {
    onLoaded(data && { seen, bytes });
    return () => onLoaded(undefined);
  }, [data]);
  if (data && !failure) return <Value bytes={bytes} copy={copy} />;
  return <Card title="Value">{failure ? <FailureState failure={failure} /> : <Loading />}</Card>;
}

function ConfirmDelete(props: { target: KeyTarget; onClose: (isConfirmed: boolean) => void }) {
  const { key, level } = props.target;
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog
      ref={dialog}
      class="card"
      aria-label="Delete this key?"
      onClose={() => props.onClose(dialog.current?.returnValue === 'delete')}
    >
      <h1>Delete this key?</h1>
      <bdi class="key-name mono">{toDisplayKey(key)}</bdi>
      <p>The key will be deleted at {level}. This cannot be undone.</p>
      <p class="muted small">{describeWriteGuarantee(level)}</p>
      <div class="row">
        <span class="grow" />
        <button onClick={() => dialog.current?.close()}>Cancel</button>
        <button class="danger" onClick={() => dialog.current?.close('delete')}>
          Delete
        </button>
      </div>
    </dialog>
  );
}
