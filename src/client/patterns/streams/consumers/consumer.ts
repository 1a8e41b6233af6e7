// Implements `consume`. An instance takes the consumer's lock, and then tells the scheduler which
// streams may have new events. The lock only avoids duplicate work: the checkpoints decide.

import { invalidArgument, KvError } from '../../../../core/errors.js';
import { callGuarded, formatThrown } from '../../../api/callback-errors.js';
import { checkFunction, checkInteger } from '../../../api/checks.js';
import type { Lock } from '../../../api/types/linearizable.js';
import type { ConsumeOptions, Consumer, ConsumerStatus } from '../../../api/types/streams.js';
import { checkOptions, listOptions, reportExtra } from '../../../api/unknown-options.js';
import type { Connection } from '../../../connection/connection.js';
import { CombinedSignal, linkToSignal, unlinkFromSignal } from '../../../connection/signals.js';
import { RunningCallback } from '../../../transactions/coalescing/running-callback.js';
import { MAX_LEASE_MS, MIN_LEASE_MS } from '../../locks/lock.js';
import { TaskGroup } from '../../task-group.js';
import type { EventCodec } from '../event-codec.js';
import type { StreamScope } from '../stream-scope.js';
import { ConsumerKeys } from './consumer-keys.js';
import { Scheduler } from './scheduler.js';
import { Turn, TURN_EVENTS, type TurnContext } from './turn.js';

const CONSUME_OPTIONS = listOptions<ConsumeOptions<unknown>>()([
  'apply',
  'handle',
  'concurrency',
  'batchSize',
  'leaseMs',
  'onError',
]);
/** The pause after a failure that is not that of one stream. */
const RETRY_MS = 1_000;

export function startConsumer<E, V>(
  scope: StreamScope<V>,
  codec: EventCodec<E>,
  name: string,
  options: ConsumeOptions<E, V> = {},
): Consumer {
  const { connection } = scope.view;
  const keys = new ConsumerKeys(scope, name);
  checkOptions(connection, 'consume', CONSUME_OPTIONS, options);
  const { apply, handle, concurrency = 16, batchSize = TURN_EVENTS, leaseMs = 10_000 } = options;
  if ((apply === undefined) === (handle === undefined))
    throw invalidArgument('options', 'must have exactly one of apply and handle');
  checkFunction(apply === undefined ? 'handle' : 'apply', apply ?? handle);
  const { onError = createDefaultOnError(name) } = options;
  checkFunction('onError', onError);
  checkInteger('concurrency', concurrency, 1, 1_000);
  checkInteger('batchSize', batchSize, 1, TURN_EVENTS);
  if (handle && options.batchSize !== undefined)
    throw invalidArgument('batchSize', 'requires apply');
  checkInteger('leaseMs', leaseMs, MIN_LEASE_MS, MAX_LEASE_MS);
  connection.checkOpen();
  const report: typeof onError = (error, at) => callGuarded(() => onError(error, at), 'An onError');
  return new Instance({ keys, codec, apply, handle, batchSize, report }, concurrency, leaseMs);
}

function createDefaultOnError(name: string): NonNullable<ConsumeOptions<unknown>['onError']> {
  return (error, at) => {
    if (error instanceof KvError && error.retryable) return;
    const place = at ? ` at position ${at.position} of ${JSON.stringify(at.stream)}` : '';
    process.emitWarning(
      `The Quorate consumer ${JSON.stringify(name)} had an error${place}: ${formatThrown(error, 2_000)}`,
    );
  };
}

class Instance<E, V> implements Consumer {
  readonly #connection: Connection;
  readonly #tasks: TaskGroup;
  readonly #scheduler: Scheduler;
  readonly #stopping = new AbortController();
  #lock: Lock | undefined;

  constructor(
    private readonly context: Omit<TurnContext<E, V>, 'lock' | 'signal'>,
    concurrency: number,
    leaseMs: number,
  ) {
    const { connection } = context.keys.scope.view;
    this.#connection = connection;
    this.#tasks = new TaskGroup(connection);
    this.#scheduler = new Scheduler(connection, this.#tasks, concurrency);
    linkToSignal(connection.closingSignal, this.#stopping);
    const { signal } = this.#stopping;
    this.#tasks.start(() =>
      this.#repeat(signal, async () => {
        this.#lock = await context.keys.lock({ ttlMs: leaseMs, signal });
        await this.#runWhileActive(this.#lock);
      }),
    );
  }

  async status(extra?: unknown): Promise<ConsumerStatus> {
    reportExtra(this.#connection, 'consumer.status', extra);
    return this.context.keys.readStatus();
  }

  async stop(): Promise<void> {
    this.#stopping.abort(new KvError('CANCELLED', 'The consumer was stopped.'));
    unlinkFromSignal(this.#connection.closingSignal, this.#stopping);
    // Inside `apply`, waiting for the running turns would be a deadlock.
    if (RunningCallback.listEnclosing().length > 0) void this.#releaseWhenIdle();
    else await this.#releaseWhenIdle();
  }

  async #releaseWhenIdle(): Promise<void> {
    await this.#tasks.waitForAll();
    await this.#lock?.[Symbol.asyncDispose]();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  async #runWhileActive(lock: Lock): Promise<void> {
    const { keys } = this.context;
    const active = new CombinedSignal(this.#stopping.signal, lock.signal);
    const { signal } = active;
    const context = { ...this.context, lock, signal };
    this.#scheduler.start((stream) => new Turn(context, keys.scope.open(stream)).run());
    const pause = { abort: () => this.#scheduler.pause() };
    linkToSignal(signal, pause);
    await this.#repeat(signal, async () => {
      await keys.register(signal);
      await this.#watch(signal);
    });
    pause.abort();
    active.release();
    if (!this.#stopping.signal.aborted) this.context.report(lock.signal.reason);
  }

  /**
   * Schedules the streams that change, and walks all streams for what changed earlier. Returns if
   * the watch is reset, because it would then deliver the key of every commit.
   *
   * A commit that was in flight when the watch started can escape both the watch and the walk, until
   * `resolved` has passed that time. So the walk then starts over.
   */
  async #watch(signal: AbortSignal): Promise<void> {
    const { scope } = this.context.keys;
    let walk: AbortController | undefined;
    let startedAtMs = Infinity;
    let isComplete = false;
    try {
      for await (const change of scope.watch(signal)) {
        if (change.type === 'reset') return;
        if (change.type === 'put') {
          const stream = scope.findStreamOfCommit(change.key);
          if (stream !== undefined) this.#scheduler.schedule(stream);
        } else if (change.type === 'resolved' && !isComplete) {
          // Taking the minimum also handles a clock that is set back.
          startedAtMs = Math.min(startedAtMs, Math.max(this.#connection.wallMs(), change.atMs));
          isComplete = change.atMs > startedAtMs;
          if (walk !== undefined && !isComplete) continue;
          walk?.abort();
          walk = this.#startWalk();
        }
      }
    } finally {
      walk?.abort();
    }
  }

  /** Gives every stream a turn. It queues one at a time, so that new events need not wait for all. */
  #startWalk(): AbortController {
    const walk = new AbortController();
    let after: string | undefined;
    this.#tasks.start(() =>
      this.#repeat(walk.signal, async () => {
        for await (const stream of this.context.keys.scope.listNames(walk.signal, after)) {
          if (walk.signal.aborted) return;
          await this.#scheduler.scheduleAndWait(stream);
          after = stream;
        }
        walk.abort();
      }),
    );
    return walk;
  }

  /** Runs `step` in a loop until `signal` fires, with a pause after each failure. */
  async #repeat(signal: AbortSignal, step: () => Promise<void>): Promise<void> {
    while (!signal.aborted) {
      try {
        await step();
      } catch (error) {
        if (!signal.aborted && !this.#stopping.signal.aborted) this.context.report(error);
        await this.#connection.pause(RETRY_MS, signal);
      }
    }
  }
}
