// Components for the gets, puts and deletes that a user makes in the web console: the choice of
// consistency level and coordinator, and the receipt that shows the result.

import {
  CONSISTENCY_LEVELS as LEVELS,
  DEFAULT_CONSISTENCY,
} from '../../../../src/core/quorums/consistency.js';
import type { RequestResult, ReceiptRows, KeyTarget } from '../../api.js';
import { buildUrl, replaceParams, type RouteParams, type ViewProps } from '../router.js';
import { displayMs, displaySecond, toSentence, displayTime } from '../format.js';
import { Dropdown, StatusIcon, StatusBadge, type Tone } from '../components.js';

const OPERATIONS = { get: 'Get', put: 'Put', delete: 'Delete' };

/** Reads the consistency level and the coordinator (`via`) from the URL parameters. */
export function parseRequestOptions({ level, via = '' }: RouteParams): Omit<KeyTarget, 'key'> {
  return { level: LEVELS.find((candidate) => candidate === level) ?? DEFAULT_CONSISTENCY, via };
}

export function RequestOptionsPicker({ cluster, params }: ViewProps) {
  const { level, via } = parseRequestOptions(params);
  // The empty id is shown as "any", and lets the server choose the coordinator.
  const nodes = ['', ...cluster.nodes.map(({ id }) => id)];
  return (
    <>
      <Dropdown
        label="Level"
        value={level}
        options={LEVELS}
        onChange={(to) => replaceParams({ level: to })}
      />
      <Dropdown
        label="Through"
        value={via}
        options={nodes}
        onChange={(to) => replaceParams({ via: to })}
      />
    </>
  );
}

/** Describes how well a write at this level is protected against concurrent writes. */
export function describeWriteGuarantee(level: KeyTarget['level']): string {
  return level === 'LINEARIZABLE'
    ? 'The version check and the write are one atomic step (compare-and-set).'
    : 'The version is checked just before the write. A concurrent write, or one that exists only on unreachable replicas, can still be lost. LINEARIZABLE checks and writes atomically.';
}

/** Shows the result of a request: which replicas responded and how fast, or why it failed. */
export function Receipt(props: { outcome: RequestResult; isSuperseded?: boolean }) {
  const { outcome, isSuperseded } = props;
  const { operation, level, via, atMs, tookMs, failure, receipt, traceId } = outcome;
  const tone = failure ? 'bad' : outcome.isShadowed ? 'warn' : isSuperseded ? 'idle' : 'good';
  return (
    <section class={`card receipt ${tone}`} aria-label="Receipt" aria-live="polite">
      <header>
        <StatusIcon tone={tone} />
        <h2 class="grow">
          {OPERATIONS[operation]} at {level} through {via} {failure ? 'failed after' : 'took'}{' '}
          {displayMs(tookMs)}
        </h2>
        <span class="muted">at {displaySecond(atMs)}</span>
        {receipt && (
          <span class="muted">
            {receipt.answered} responded, {receipt.needed} needed
          </span>
        )}
        {traceId && <a href={buildUrl('requests', { tab: 'trace', id: traceId })}>Trace</a>}
      </header>
      <p class="lines">
        {failure && <span class="chip">{failure.code}</span>} {describeResult(outcome)}{' '}
        <bdi class="mono">{outcome.preview}</bdi>
      </p>
      {isSuperseded && <p class="muted">This is no longer the newest state of the key.</p>}
      {receipt && (
        <ul>
          {receipt.replicas.map((replica) => {
            const [replicaTone, label, detail] = describeReplicaResult(replica, outcome);
            return (
              <li key={replica.node}>
                <strong>{replica.node}</strong>
                <StatusBadge tone={replicaTone}>{label}</StatusBadge>
                <span class="muted">
                  {replica.tookMs === undefined ? detail : displayMs(replica.tookMs)}
                </span>
              </li>
            );
          })}
        </ul>
      )}
    </section>
  );
}

/** Returns the color, label and optional detail for one replica's line in the receipt. */
function describeReplicaResult(
  { result, reason = '' }: ReceiptRows['replicas'][number],
  { failure, via }: RequestResult,
): readonly [Tone, word: string, more?: string] {
  if (result === 'ok' || result === 'repaired') return ['good', result.replace('ok', 'responded')];
  // The replica had not responded when the request ended.
  if (result === 'pending')
    return failure ? ['bad', 'no response'] : ['idle', 'response not needed'];
  if (result === 'not-asked')
    return ['idle', 'not contacted', failure ? 'too few other replicas were reachable' : ''];
  return ['bad', result, result === 'unreachable' ? `from ${via}: ${reason}` : reason];
}

function describeResult({
  operation,
  failure,
  version,
  preview,
  isShadowed,
}: RequestResult): string {
  if (failure) {
    const effect =
      failure.outcome === 'unknown' ? 'It may still take effect.' : 'It had no effect.';
    return `${toSentence(failure.message)} ${operation === 'get' ? '' : effect}`;
  }
  if (operation === 'get') return preview === undefined ? 'No value found.' : 'Value:';
  const supersededNote = isShadowed ? ' A newer version supersedes this write.' : '';
  return `Version timestamp: ${version && displayTime(version.wallMs)}.${supersededNote}`;
}
