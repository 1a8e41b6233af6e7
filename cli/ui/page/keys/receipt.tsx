import type { Outcome } from '../../api.js';
import { addressOf } from '../address.js';
import { ms, sentence, time } from '../format.js';
import { Mark, Status, type Tone } from '../parts.js';

const OPERATIONS = { get: 'Get', put: 'Put', delete: 'Delete' };

const RESULTS: Readonly<Record<string, readonly [Tone, string]>> = {
  ok: ['good', 'answered'],
  repaired: ['good', 'repaired'],
  pending: ['idle', 'not waited for'],
  'not-asked': ['idle', 'not asked'],
};

/** What became of a request: which replicas answered and how fast, or why it failed. */
export function Receipt({ outcome }: { outcome: Outcome }) {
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
        <Result outcome={outcome} />
      </p>
      {receipt && (
        <ul>
          {receipt.replicas.map((replica) => {
            const isLate = failure !== undefined && replica.result === 'pending';
            const [mark, word] = isLate
              ? (['bad', 'no answer'] as const)
              : (RESULTS[replica.result] ?? ['bad', replica.result]);
            return (
              <li key={replica.node}>
                <strong>{replica.node}</strong>
                <Status tone={mark}>{word}</Status>
                <span class="muted">
                  {replica.tookMs === undefined ? replica.reason : ms(replica.tookMs)}
                </span>
              </li>
            );
          })}
        </ul>
      )}
    </section>
  );
}

function Result({
  outcome: { operation, failure, version, preview, isShadowed },
}: {
  outcome: Outcome;
}) {
  if (failure) {
    const effect =
      failure.outcome === 'unknown'
        ? 'It may have taken effect, or may still do so.'
        : 'It had no effect.';
    return (
      <>
        <span class="chip">{failure.code}</span> {sentence(failure.message)}{' '}
        {operation !== 'get' && effect}
      </>
    );
  }
  if (operation === 'get') {
    return preview === undefined ? (
      <>It found no value.</>
    ) : (
      <>
        It read <bdi class="mono">{preview}</bdi>
      </>
    );
  }
  return (
    <>
      Its version has the time {version && time(version.wallMs)}.{' '}
      {isShadowed && 'A newer version hides this write.'}
    </>
  );
}
