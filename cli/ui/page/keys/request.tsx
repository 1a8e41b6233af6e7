// Components for the gets, puts and deletes that a user makes in the web console: the choice of
// consistency level and coordinator, and the receipt that shows the result.

import {
  CONSISTENCY_LEVELS as LEVELS,
  DEFAULT_CONSISTENCY,
} from '../../../../src/core/quorums/consistency.js';
import type { RequestResult, ReceiptRows, KeyTarget } from '../../api.js';
import { addressOf, amend, type Params, type ViewProps } from '../address.js';
import { ms, sentence, time } from '../format.js';
import { Choice, Mark, Status, type Tone } from '../parts.js';

const OPERATIONS = { get: 'Get', put: 'Put', delete: 'Delete' };

/** Reads the consistency level and the coordinator (`via`) from the URL parameters. */
export function routeOf({ level, via = '' }: Params): Omit<KeyTarget, 'key'> {
  return { level: LEVELS.find((known) => known === level) ?? DEFAULT_CONSISTENCY, via };
}

export function RouteChoice({ cluster, params }: ViewProps) {
  const { level, via } = routeOf(params);
  const nodes = ['', ...cluster.nodes.map(({ id }) => id)];
  return (
    <>
      <Choice
        label="Level"
        value={level}
        options={LEVELS}
        onChange={(to) => amend({ level: to })}
      />
      <Choice label="Through" value={via} options={nodes} onChange={(to) => amend({ via: to })} />
    </>
  );
}

/** Describes how well a write at this level is protected against concurrent writes. */
export function promiseOf(level: KeyTarget['level']): string {
  return level === 'LINEARIZABLE'
    ? 'The check of the version and the write are one step, a compare-and-set.'
    : 'The version is checked just before the write. A write that comes in between, or is only on replicas out of reach, can still be lost. LINEARIZABLE does both in one step.';
}

/** Shows the result of a request: which replicas responded and how fast, or why it failed. */
export function Receipt({ outcome }: { outcome: RequestResult }) {
  const { operation, level, via, tookMs, failure, receipt, traceId } = outcome;
  const tone = failure ? 'bad' : outcome.isShadowed ? 'warn' : 'good';
  return (
    <section class={`card receipt ${tone}`} aria-label="Receipt" aria-live="polite">
      <header>
        <Mark tone={tone} />
        <h2 class="grow">
          {OPERATIONS[operation]} at {level} through {via} {failure ? 'failed after' : 'took'}{' '}
          {ms(tookMs)}
        </h2>
        {receipt && (
          <span class="muted">
            {receipt.answered} answered, {receipt.needed} needed
          </span>
        )}
        {traceId && <a href={addressOf('requests', { tab: 'trace', id: traceId })}>Trace</a>}
      </header>
      <p class="lines">
        {failure && <span class="chip">{failure.code}</span>} {resultOf(outcome)}{' '}
        <bdi class="mono">{outcome.preview}</bdi>
      </p>
      {receipt && (
        <ul>
          {receipt.replicas.map((replica) => {
            const [mark, word, more] = standingOf(replica, outcome);
            return (
              <li key={replica.node}>
                <strong>{replica.node}</strong>
                <Status tone={mark}>{word}</Status>
                <span class="muted">
                  {replica.tookMs === undefined ? more : ms(replica.tookMs)}
                </span>
              </li>
            );
          })}
        </ul>
      )}
    </section>
  );
}

function standingOf(
  { result, reason = '' }: ReceiptRows['replicas'][number],
  { failure, via }: RequestResult,
): readonly [Tone, word: string, more?: string] {
  if (result === 'ok' || result === 'repaired') return ['good', result.replace('ok', 'answered')];
  if (result === 'pending') return failure ? ['bad', 'no answer'] : ['idle', 'not waited for'];
  if (result === 'not-asked')
    return ['idle', 'not asked', failure ? 'too few others were in reach' : ''];
  return ['bad', result, result === 'unreachable' ? `from ${via}: ${reason}` : reason];
}

function resultOf({ operation, failure, version, preview, isShadowed }: RequestResult): string {
  if (failure) {
    const effect =
      failure.outcome === 'unknown' ? 'It may take effect even so.' : 'It had no effect.';
    return `${sentence(failure.message)} ${operation === 'get' ? '' : effect}`;
  }
  if (operation === 'get') return preview === undefined ? 'It found no value.' : 'It read';
  const hidden = isShadowed ? ' A newer version hides this write.' : '';
  return `Its version has the time ${version && time(version.wallMs)}.${hidden}`;
}
