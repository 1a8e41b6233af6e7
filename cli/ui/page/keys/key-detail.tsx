import { useEffect, useMemo, useRef, useState } from 'preact/hooks';
import type { Copy, Failure, KeyText, Outcome, Seen } from '../../api.js';
import { amend, decodeText } from '../address.js';
import { useAct, useLive } from '../calls.js';
import { Await, Blank, Card, FailureNotice, Loading, Trouble } from '../parts.js';
import type { ViewProps } from '../view.js';
import { fromBase64 } from './bytes.js';
import { Editor, type Start } from './editor.js';
import { untilExpiry } from './key-list.js';
import { Receipt } from './receipt.js';
import { Replicas } from './replicas.js';
import { RouteChoice, routeOf } from './route.js';
import { Value } from './value.js';

interface Props extends ViewProps {
  readonly name: KeyText;
  readonly outcome: Outcome | undefined;
  readonly onOutcome: (outcome: Outcome | undefined) => void;
}

/** The winning value as it is on the screen. */
interface Shown {
  readonly seen: Seen;
  readonly bytes: Uint8Array;
  /** Of the same version as `bytes`, which the list of copies may not show yet. */
  readonly expiresAtMs?: number | undefined;
}

export function KeyDetail({ name: key, cluster, params, outcome, onOutcome }: Props) {
  const live = useLive(
    'copies',
    { key },
    {
      stamp: cluster.stamp,
      everyMs: ({ copies }) => untilExpiry(copies.filter(({ holds }) => holds === 'value')),
    },
  );
  const { act, isBusy } = useAct();
  const [loaded, setLoaded] = useState<Shown>();
  const [editing, setEditing] = useState<Start>();
  const [deleting, setDeleting] = useState<Seen>();
  const [failure, setFailure] = useState<Failure>();
  const target = { key, ...routeOf(params) };
  const label = live.data?.label ?? decodeText(key);
  const winner = live.data?.copies.find(({ wins }) => wins);
  const hasValue = winner?.holds === 'value';
  const absent = {
    seen: { found: false, version: winner?.version?.text },
    bytes: new Uint8Array(),
  };
  const shown = hasValue ? loaded : live.data && absent;
  const show = (answer: { data?: Outcome | undefined; failure?: Failure | undefined }) => {
    setFailure(answer.failure);
    onOutcome(answer.data);
  };
  const edit = (from: Shown) => {
    const leftMs = from.expiresAtMs ? from.expiresAtMs - Date.now() : undefined;
    setEditing({
      ...from,
      ttl: leftMs === undefined ? '' : `${Math.max(Math.ceil(leftMs / 1_000), 1)}s`,
    });
    show({});
  };
  useEffect(() => {
    if (params.draft === undefined || shown === undefined || cluster.readOnly) return;
    edit({ ...shown, bytes: new TextEncoder().encode(decodeText(params.draft)) });
    amend({ draft: '' });
  }, [params.draft, shown !== undefined]);
  return (
    <>
      <section class="card" aria-label="Key">
        <h1 class="key-name mono">
          <bdi>{label}</bdi>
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
        {failure && <FailureNotice failure={failure} />}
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
      <Card
        title="Replicas"
        aside={live.data && <span class="muted">partition {live.data.partition}</span>}
      >
        <Await live={live}>{(copies) => <Replicas name={key} {...copies} />}</Await>
      </Card>
      {hasValue && <WinningValue name={key} copy={winner} onLoaded={setLoaded} />}
      {live.data && !hasValue && !editing && (
        <div class="card">
          <Blank title={ABSENCES[winner?.holds ?? ''] ?? 'This key does not exist'} />
        </div>
      )}
      {deleting && (
        <ConfirmDelete
          label={label}
          level={target.level}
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

/** Fetches the value again only when its version changes, because it may be large. */
function WinningValue(props: { name: KeyText; copy: Copy; onLoaded: (shown?: Shown) => void }) {
  const { name: key, copy, onLoaded } = props;
  const { data, failure } = useLive(
    'value',
    { key, node: copy.node },
    { stamp: copy.version?.text },
  );
  const bytes = useMemo(() => fromBase64(data?.base64 ?? ''), [data?.base64]);
  useEffect(() => {
    onLoaded(
      data && {
        seen: { found: data.base64 !== undefined, version: data.version },
        bytes,
        expiresAtMs: data.expiresAtMs,
      },
    );
    return onLoaded;
  }, [data]);
  if (data && !failure) return <Value bytes={bytes} copy={copy} />;
  return <Card title="Value">{failure ? <Trouble failure={failure} /> : <Loading />}</Card>;
}

function ConfirmDelete(props: {
  label: string;
  level: string;
  onAnswer: (isSure: boolean) => void;
}) {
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
      <bdi class="key-name mono">{props.label}</bdi>
      <p class="muted">It is deleted at {props.level}. That cannot be undone.</p>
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
