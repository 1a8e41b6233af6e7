// The UI components that all views of the web console share.

import type { ComponentChildren, InputHTMLAttributes } from 'preact';
import { useState } from 'preact/hooks';
import type { Failure, CollectedRows, KeyText, CallName, CallOutput } from '../api.js';
import { fromDisplayKey, toDisplayKey } from '../key-text.js';
import type { LiveQuery } from './calls.js';
import { displaySecond, toSentence } from './format.js';
import { replaceParams } from './router.js';

/** The severity of a status, which determines its color and icon. */
export type Tone = 'good' | 'warn' | 'bad' | 'idle';

type Children = { children?: ComponentChildren };

/** Each tone has its own SVG shape, so that color is never the only signal. */
const SHAPES: Record<Tone, string> = {
  good: 'M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13M5.2 8.2l2 2 3.6-4',
  warn: 'M8 2l6.5 11.5h-13zM8 6.5v3M8 11.4v.1',
  bad: 'M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3l-3.8-3.8V5.3zM5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4',
  idle: 'M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13M5.5 8h5',
};

export function StatusIcon({ tone }: { tone: Tone }) {
  return (
    <svg class={`mark ${tone}`} viewBox="0 0 16 16" aria-hidden="true">
      <path d={SHAPES[tone]} />
    </svg>
  );
}

export function StatusBadge({ tone, children }: { tone: Tone } & Children) {
  return (
    <span class={`status ${tone}`}>
      <StatusIcon tone={tone} />
      {children}
    </span>
  );
}

interface CardProps extends Children {
  readonly title: string;
  /** The name of the card for screen readers, if the title is long. */
  readonly label?: string;
  readonly note?: string | undefined;
  /** Controls to show in the header, after the title. */
  readonly actions?: ComponentChildren;
  readonly class?: string;
}

export function Card(props: CardProps) {
  return (
    <section class={`card ${props.class ?? ''}`} aria-label={props.label ?? props.title}>
      <header>
        <h2>{props.title}</h2>
        {props.note && <span class="muted clipped">{props.note}</span>}
        {props.actions}
      </header>
      {props.children}
    </section>
  );
}

export function Notice({ tone, children }: { tone: Tone } & Children) {
  return (
    <div class={`notice ${tone}`} role={tone === 'bad' ? 'alert' : 'status'}>
      <StatusIcon tone={tone} />
      <div>{children}</div>
    </div>
  );
}

export function FailureNotice({ failure, children }: { failure: Failure | undefined } & Children) {
  if (failure === undefined) return null;
  return (
    <Notice tone="bad">
      <strong>{toSentence(failure.message)}</strong> {failure.advice} {children}
    </Notice>
  );
}

/** Says that its content is old, and greys it out. `asOfMs` is undefined while it is current. */
export function MaybeOutdated(
  props: { asOfMs: number | undefined; failure?: Failure | undefined } & Children,
) {
  const { asOfMs, failure } = props;
  return (
    <>
      {asOfMs !== undefined && (
        <Notice tone="bad">
          <strong>What you see below is out of date: it is from {displaySecond(asOfMs)}.</strong>{' '}
          {failure && `${toSentence(failure.message)} ${failure.advice}`}
        </Notice>
      )}
      <div class={asOfMs === undefined ? 'stack' : 'stack outdated'}>{props.children}</div>
    </>
  );
}

/** A placeholder for missing content. */
export function EmptyState(props: { tone?: Tone; title: string } & Children) {
  return (
    <div class="blank" role="status">
      <StatusIcon tone={props.tone ?? 'idle'} />
      <h3>{props.title}</h3>
      <p class="lines">{props.children}</p>
    </div>
  );
}

export function Loading() {
  return (
    <div class="blank loading" role="status">
      <span class="spinner" />
      <p>Loading…</p>
    </div>
  );
}

/** How failures are shown, by code. An entry without advice uses the failure's own. */
const FAILURE_DISPLAYS: Readonly<Record<string, readonly [Tone, title: string, advice?: string]>> =
  {
    FORBIDDEN: [
      'idle',
      'Your role does not allow this',
      'For more access, use another --identity.',
    ],
    UNAUTHENTICATED: ['bad', 'The nodes do not accept this identity'],
    OTHER_SITE: ['warn', 'The console does not work at this address'],
    NO_TOKEN: ['idle', 'This page needs an access token'],
    NO_CONSOLE: ['bad', 'The console does not respond'],
    NOT_SUPPORTED: ['idle', 'This feature needs a newer release on the nodes'],
    USAGE: ['warn', 'Invalid request'],
    INVALID_ARGUMENT: ['warn', 'Invalid request'],
    INTERNAL: ['bad', 'Something went wrong'],
  };
const NO_RESPONSE = ['bad', 'No response from the cluster', 'Retrying automatically.'] as const;

export function FailureState({
  failure,
}: {
  failure: Pick<Failure, 'code' | 'message' | 'advice'>;
}) {
  const [tone, title, advice = failure.advice] = FAILURE_DISPLAYS[failure.code] ?? NO_RESPONSE;
  return (
    <EmptyState tone={tone} title={title}>{`${toSentence(failure.message)}\n${advice}`}</EmptyState>
  );
}

/** Renders a query's data, or else its failure or a spinner. */
export function QueryResult<N extends CallName>(props: {
  live: LiveQuery<N>;
  children: (data: CallOutput<N>) => ComponentChildren;
}) {
  const { data, failure } = props.live;
  if (failure) return <FailureState failure={failure} />;
  return data ? <>{props.children(data)}</> : <Loading />;
}

/** Like `QueryResult`, for a query that only the user repeats. It shows no data of an earlier input. */
export function ManualResult<N extends CallName>(props: {
  live: LiveQuery<N>;
  /** The advice if the role does not allow the call. */
  ifForbidden: string;
  children: (data: CallOutput<N>) => ComponentChildren;
}) {
  const { data, failure, isLoading } = props.live;
  if (failure === undefined) return data && !isLoading ? <>{props.children(data)}</> : <Loading />;
  const advice = failure.code === 'FORBIDDEN' ? props.ifForbidden : failure.advice;
  return <FailureNotice failure={{ ...failure, advice }} />;
}

/**
 * The footer of a paged list, which sets the URL's `from`. Give it a `key` that changes with the
 * list, so that it forgets the previous pages.
 */
export function Pager(
  props: { from: string; next: string | undefined; isLoading?: boolean } & Children,
) {
  const { from, next } = props;
  const [previousPages, setPreviousPages] = useState<readonly string[]>([]);
  const goToPage = (to: string | undefined, earlierPages: readonly string[]) => {
    setPreviousPages(earlierPages);
    replaceParams({ from: to });
  };
  return (
    <footer class="row">
      <span class="grow muted clipped">{props.children}</span>
      <button
        disabled={from === ''}
        onClick={() => goToPage(previousPages.at(-1), previousPages.slice(0, -1))}
      >
        {from !== '' && previousPages.length === 0 ? 'First' : 'Previous'}
      </button>
      <button
        disabled={next === undefined}
        onClick={() => {
          if (!props.isLoading) goToPage(next, [...previousPages, from]);
        }}
      >
        Next
      </button>
    </footer>
  );
}

interface ChoiceProps<T> {
  label: string;
  value: T;
  options: readonly T[];
  onChange: (value: T) => void;
}

/** A labeled select box. The empty option is shown as "any". */
export function Dropdown<T extends string>(props: ChoiceProps<T>) {
  return (
    <label class="field">
      <span>{props.label}</span>
      <select
        aria-label={props.label}
        value={props.value}
        onChange={(event) => props.onChange(event.currentTarget.value as T)}
      >
        {props.options.map((option) => (
          <option key={option} value={option}>
            {option || 'any'}
          </option>
        ))}
      </select>
    </label>
  );
}

type KeyInputProps = InputHTMLAttributes & { name: KeyText; onKey: (key: KeyText) => void };

/**
 * A text field for a key. `name` is the percent-encoded key, because Preact reserves the prop
 * `key`. A key has several spellings, such as `a` and `\x61`, so the typed text is kept for as long
 * as it denotes that key.
 */
export function KeyInput({ name, onKey, ...rest }: KeyInputProps) {
  const [typed, setTyped] = useState('');
  return (
    <input
      class="mono"
      title="To enter a raw byte, type an escape such as \xff"
      spellcheck={false}
      value={fromDisplayKey(typed) === name ? typed : toDisplayKey(name)}
      onInput={({ currentTarget: { value } }) => {
        setTyped(value);
        onKey(fromDisplayKey(value));
      }}
      {...rest}
    />
  );
}

/** A row of buttons of which exactly one is selected. */
export function SegmentedControl<T extends string>(props: ChoiceProps<T>) {
  return (
    <div class="segments" role="group" aria-label={props.label}>
      {props.options.map((option) => (
        <button
          key={option}
          type="button"
          aria-pressed={option === props.value}
          onClick={() => props.onChange(option)}
        >
          {option}
        </button>
      ))}
    </div>
  );
}

/** A column's title, how to render its cell, and the CSS class of its cells. */
export type TableColumn<Row> = readonly [
  title: string,
  cell: (row: Row) => ComponentChildren,
  style?: string,
];

export function Table<Row>(props: { columns: readonly TableColumn<Row>[]; rows: readonly Row[] }) {
  return (
    <table>
      <thead>
        <tr>
          {props.columns.map(([title, , style]) => (
            <th key={title} scope="col" class={style}>
              {title}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {props.rows.map((row, index) => (
          <tr key={index}>
            {props.columns.map(([title, cell, style]) => (
              <td key={title} class={style}>
                {cell(row)}
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

/** A table of rows from the nodes, with any warnings. Shows `children` if there are no rows. */
export function ResultTable<Row>(
  props: CollectedRows<Row> & { columns: readonly TableColumn<Row>[] } & Children,
) {
  return (
    <>
      {props.warnings.length > 0 && <Notice tone="warn">{props.warnings.join(' ')}</Notice>}
      {props.rows.length > 0 ? <Table {...props} /> : props.children}
    </>
  );
}

/** Wraps an `onSubmit` handler so that the browser does not submit the form itself. */
export function handleSubmit(handle: () => unknown) {
  return (event: Event) => {
    event.preventDefault();
    handle();
  };
}
