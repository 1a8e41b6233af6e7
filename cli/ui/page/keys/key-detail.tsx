// The detail pane of the web console's Keys view. It shows one key's newest value and each
// replica's copy, and lets the user get, edit or delete the key.

import { useEffect, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import type { Copies, HeldCopy, KeyText, RequestResult, SeenValue, KeyTarget } from '../../api.js';
import { keyBytes, typedOf } from '../../key-text.js';
import { amend, type ViewProps } from '../address.js';
import { useAct, useLive } from '../calls.js';
import { Await, Blank, Card, FailureNotice, Loading, Trouble } from '../parts.js';
import { fromBase64 } from './bytes.js';
import { Editor, type Shown } from './editor.js';
import { untilExpiry } from './key-list.js';
import { Replicas } from './replicas.js';
import { promiseOf, Receipt, RouteChoice, routeOf } from './request.js';
import { Value } from './value.js';

/** How often to poll while a replica does not respond. Nothing notifies the page when it does. */
const UNKNOWN_AGAIN_MS = 1_000;

const isUnknown = ({ holds }: HeldCopy) => holds === 'unknown';

/** Returns the delay until the copies should be fetched again, or undefined if they need not be. */
function untilChange({ copies }: Copies): number | undefined {
  if (copies.some(isUnknown)) return UNKNOWN_AGAIN_MS;
  return untilExpiry(copies.filter(({ holds }) => holds === 'value'));
}

interface Props extends ViewProps {
  /** The key. Preact reserves the prop name `key`. */
  readonly name: KeyText;
  /** The result of the user's last request on this key. */
  readonly outcome: RequestResult | undefined;
  readonly onOutcome: (outcome: RequestResult | undefined) => void;
}

export function KeyDetail({ name: key, cluster, params, outcome, onOutcome }: Props) {
  const [partition, setPartition] = useState(-1);
  const fingerprint = cluster.partitions[partition]?.fingerprint;
  const live = useLive('copies', { key }, { fingerprint, everyMs: untilChange });
  useEffect(() => setPartition(live.data?.partition ?? -1), [live.data]);
  const { act, isBusy, failure } = useAct();
  const [loaded, setLoaded] = useState<Shown>();
  const [editing, setEditing] = useState<Shown>();
  const [deleting, setDeleting] = useState<SeenValue>();
  const target = { key, ...routeOf(params) };
  const winner = live.data?.copies.find(({ wins }) => wins);
  const hasValue = winner?.holds === 'value';
  const absent = {
    seen: { found: false, version: winner?.version?.text },
    bytes: new Uint8Array(),
  };
  const shown = hasValue ? loaded : live.data && absent;
  const show = ({ data }: { data?: RequestResult | undefined }) => onOutcome(data);
  const edit = (from: Shown) => {
    setEditing(from);
    onOutcome(undefined);
  };
  // The `draft` URL parameter opens the editor with a prefilled value. That must wait until the
  // user's last write is displayed, or the save would conflict with that write.
  const isCurrent = shown && (shown.seen.version ?? '') >= (outcome?.version?.text ?? '');
  useEffect(() => {
    if (params.draft === undefined || !isCurrent || cluster.readOnly) return;
    edit({ ...shown, bytes: keyBytes(params.draft) });
    amend({ draft: '' });
  }, [params.draft, isCurrent]);
  return (
    <>
      <section class="card" aria-label="Key">
        <h1 class="key-name mono">
          <bdi>{typedOf(key)}</bdi>
        </h1>
        <div class="row wrap">
          <RouteChoice cluster={cluster} params={params} />
          <span class="grow" />
          <button aria-busy={isBusy} onClick={() => void act('get', target).then(show)}>
            Get
          </button>
          {!cluster.readOnly && (
            <>
              <button disabled={!shown || !!editing} onClick={() => shown && edit(shown)}>
                Edit
              </button>
              <button disabled={!shown?.seen.found} onClick={() => setDeleting(shown?.seen)}>
                Delete
              </button>
            </>
          )}
        </div>
        <FailureNotice failure={failure} />
        {editing && (
          <Editor
            target={target}
            start={editing}
            newest={shown?.seen}
            onOutcome={(data) => {
              show({ data });
              if (!data.failure) setEditing(undefined);
            }}
            onCancel={() => setEditing(undefined)}
          />
        )}
      </section>
      {outcome && <Receipt outcome={outcome} />}
      <Card title="Replicas" note={live.data && `partition ${live.data.partition}`}>
        <Await live={live}>{(copies) => <Replicas name={key} {...copies} />}</Await>
      </Card>
      {hasValue && <WinningValue name={key} copy={winner} onLoaded={setLoaded} />}
      {live.data && !hasValue && !editing && (
        <div class="card">
          <Blank title={ABSENCES[winner?.holds ?? ''] ?? noRecordIn(live.data.copies)} />
        </div>
      )}
      {deleting && (
        <ConfirmDelete
          target={target}
          onAnswer={(isSure) => {
            setDeleting(undefined);
            if (isSure) void act('delete', { ...target, seen: deleting }).then(show);
          }}
        />
      )}
    </>
  );
}

const ABSENCES: Readonly<Record<string, string>> = {
  tombstone: 'This key was deleted',
  expired: 'This value has expired',
};

function noRecordIn(copies: readonly HeldCopy[]): string {
  if (copies.every(isUnknown)) return 'No replica has answered';
  return copies.some(isUnknown)
    ? 'No replica that answered has this key'
    : 'This key does not exist';
}

/**
 * Shows the newest value. It may be large, so it is fetched again only when its version changes.
 */
function WinningValue(props: { name: KeyText; copy: HeldCopy; onLoaded: (shown?: Shown) => void }) {
  const { name: key, copy, onLoaded } = props;
  const fingerprint = copy.version?.text;
  const { data, failure } = useLive('value', { key, node: copy.node }, { fingerprint });
  const { base64 = '', ...seen } = data ?? { found: false };
  const bytes = useMemo(() => fromBase64(base64), [base64]);
  // Runs before the value is painted, so that a click always acts on the version that is shown.
  useLayoutEffect(() => {
    onLoaded(data && { seen, bytes });
    return onLoaded;
  }, [data]);
  if (data && !failure) return <Value bytes={bytes} copy={copy} />;
  return <Card title="Value">{failure ? <Trouble failure={failure} /> : <Loading />}</Card>;
}

function ConfirmDelete(props: { target: KeyTarget; onAnswer: (isSure: boolean) => void }) {
  const { key, level } = props.target;
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog
      ref={dialog}
      class="card"
      aria-label="Delete this key?"
      onClose={() => props.onAnswer(dialog.current?.returnValue === 'delete')}
    >
      <h1>Delete this key?</h1>
      <bdi class="key-name mono">{typedOf(key)}</bdi>
      <p>It is deleted at {level}. That cannot be undone.</p>
      <p class="muted small">{promiseOf(level)}</p>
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
