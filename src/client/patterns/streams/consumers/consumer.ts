// Implements `consume`. Many instances of a consumer may run, and the one that holds the consumer's
// lock is active. It tells a `Scheduler` which streams may have new events, and the scheduler runs
// a `Delivery` for each.
//
// The lock only avoids duplicate work. The conditional writes of the checkpoints (its stored
// position in each stream) are what keeps events from being skipped or applied twice. A *call* is a
// call of the application's `apply` or `handle`.

import { invalidArgument, KvError } from '../../../../core/errors.js';
import { ZERO_VERSION, type Version } from '../../../../core/records/version.js';
import { createGuardedController } from '../../../api/callback-errors.js';
import { checkFunction, checkInteger } from '../../../api/checks.js';
import type { Lock } from '../../../api/types/linearizable.js';
import type { StopOptions } from '../../../api/types/queues.js';
import type { ConsumeOptions, Consumer, ConsumerStatus } from '../../../api/types/streams.js';
import { checkOptions, listOptions, checkNoExtra } from '../../../api/unknown-options.js';
import type { Connection } from '../../../connection/connection.js';
import { CombinedSignal, linkToSignal, unlinkFromSignal } from '../../../../core/signals.js';
import { RunningCallback } from '../../../api/running-callback.js';
import { MAX_LEASE_MS, MIN_LEASE_MS } from '../../locks/lock.js';
import { formatSortable } from '../../pattern-context.js';
import { HANDLER_GRACE_MS, parseStopTimeout } from '../../stop-options.js';
import { TaskGroup } from '../../task-group.js';
import type { EventCodec } from '../event-codec.js';
import type { StreamScope } from '../stream-scope.js';
import type { Checkpoint } from './checkpoint.js';
import { ConsumerKeys, isForbidden } from './consumer-keys.js';
import { createReporter } from './reporter.js';
import { Scheduler } from './scheduler.js';
import { readStatus } from './status.js';
import { Delivery, MAX_DELIVERY_EVENTS, type DeliverySettings } from './delivery.js';

const CONSUME_OPTIONS = listOptions<ConsumeOptions<unknown>>()([
  'apply',
  'handle',
  'from',
  'concurrency',
  'batchSize',
  'leaseMs',
  'onError',
]);
/** The pause after a failure that does not concern a single stream, such as a failed watch. */
const RETRY_MS = 1_000;

export function startConsumer<E, V>(
  scope: StreamScope<V>,
  codec: EventCodec<E>,
  name: string,
  options: ConsumeOptions<E, V> = {},
): Consumer {
  const { connection } = scope.view;
  const keys = new ConsumerKeys(scope, name);
  checkOptions('consume', CONSUME_OPTIONS, options);
  const {
    apply,
    handle,
    concurrency = 16,
    batchSize = MAX_DELIVERY_EVENTS,
    leaseMs = 10_000,
  } = options;
  if ((apply === undefined) === (handle === undefined))
    throw invalidArgument('options', 'must have exactly one of apply and handle');
  checkFunction(apply === undefined ? 'handle' : 'apply', apply ?? handle);
  const { from = 'beginning', onError } = options;
  if (from !== 'beginning' && from !== 'now')
    throw invalidArgument('from', "must be 'beginning' or 'now'");
  if (onError !== undefined) checkFunction('onError', onError);
  checkInteger('concurrency', concurrency, 1, 1_000);
  checkInteger('batchSize', batchSize, 1, MAX_DELIVERY_EVENTS);
  if (handle && options.batchSize !== undefined)
    throw invalidArgument('batchSize', 'requires apply');
  checkInteger('leaseMs', leaseMs, MIN_LEASE_MS, MAX_LEASE_MS);
  connection.checkOpen();
  const proposeStart = from === 'now' ? captureNow(connection) : () => undefined;
  const settings = {
    keys,
    codec,
    apply,
    handle,
    batchSize,
    ...createReporter(connection, name, onError),
  };
  return new ConsumerInstance(settings, concurrency, leaseMs, proposeStart);
}

/**
 * Captures the current time for `from: 'now'`. The cluster's clock is unknown until the client has
 * connected, so the returned function converts the time to a version later.
 */
function captureNow(connection: Connection): () => Version {
  if (connection.hasConnected) {
    const version = connection.stamp();
    return () => version;
  }
  const capturedMs = connection.nowMs();
  return () => {
    const wallMs = Math.floor(connection.wallMs() - (connection.nowMs() - capturedMs));
    return { ...ZERO_VERSION, wallMs };
  };
}

class ConsumerInstance<E, V> implements Consumer {
  readonly #connection: Connection;
  readonly #tasks: TaskGroup;
  readonly #stopping = new AbortController();
  /** Aborted when `stop` no longer waits for the running calls. */
  readonly #abandoning = new AbortController();
  /** The lock that this instance last acquired, and the controller of the calls made under it. */
  #active: { readonly lock: Lock; readonly calls: AbortController } | undefined;
  /** Ends with the first attempt to register, whatever its result. */
  readonly #firstRegistration: Promise<unknown>;
  /**
   * The FORBIDDEN error while the role may not write the keys under `consumer/`. It cannot be
   * stored, so `status` takes it from here.
   */
  #ownKeysError: Checkpoint['failure'];

  constructor(
    private readonly settings: DeliverySettings<E, V>,
    private readonly concurrency: number,
    private readonly leaseMs: number,
    private readonly proposeStart: () => Version | undefined,
  ) {
    this.stop = this.stop.bind(this);
    const { connection } = settings.keys.scope.view;
    this.#connection = connection;
    this.#tasks = new TaskGroup(connection);
    linkToSignal(connection.closingSignal, this.#stopping);
    const { signal } = this.#stopping;
    // Register at once, so that `from` takes effect even if `stop` follows immediately. If this
    // fails, the instance registers when it has acquired the lock.
    this.#firstRegistration = this.#register().catch(() => undefined);
    this.#tasks.start(async () => {
      await this.#firstRegistration;
      await this.#repeat(signal, async () => {
        if (this.#ownKeysError) await this.#register();
        const locking = settings.keys.lock({ ttlMs: leaseMs, signal });
        await this.#runWhileActive(
          await locking.catch((error: unknown) => this.#explainAndThrow(error)),
        );
      });
    });
  }

  async status(extra?: unknown): Promise<ConsumerStatus> {
    checkNoExtra('consumer.status', extra);
    await this.#firstRegistration;
    const { keys } = this.settings;
    return readStatus(keys, { denial: this.#ownKeysError }).catch((error: unknown) => {
      throw isForbidden(error) ? keys.explainDenial(error, 'streams') : error;
    });
  }

  async stop(options?: StopOptions): Promise<void> {
    const timeoutMs = parseStopTimeout('consumer.stop', options) ?? this.leaseMs;
    this.#stopping.abort(new KvError('CANCELLED', 'The consumer was stopped.'));
    unlinkFromSignal(this.#connection.closingSignal, this.#stopping);
    const handover = this.#handOver(timeoutMs);
    // If `stop` was called from inside a callback such as `apply`, return at once, because the
    // handover waits for that callback.
    if (RunningCallback.findEnclosing() !== undefined) return;
    const { signal } = this.#abandoning;
    await this.#tasks.waitForAll(signal);
    if (this.#tasks.allEnded.aborted || signal.aborted) await handover;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /**
   * Lets another instance take over: waits for the running calls, aborts those that outlast
   * `timeoutMs`, and releases the lock.
   */
  async #handOver(timeoutMs: number): Promise<void> {
    const connection = this.#connection;
    const ends = [this.#tasks.allEnded, this.#abandoning.signal];
    await connection.pause(timeoutMs, connection.closingSignal, ...ends);
    this.#active?.calls.abort(this.#stopping.signal.reason);
    await connection.pause(HANDLER_GRACE_MS, ...ends);
    this.#abandoning.abort();
    await this.#active?.lock[Symbol.asyncDispose]();
  }

  /**
   * Records that the consumer exists. Returns the version up to which `from: 'now'` skips events.
   */
  async #register(): Promise<Version | undefined> {
    const { keys } = this.settings;
    const start = await keys
      .register(this.proposeStart)
      .catch((error: unknown) => this.#explainAndThrow(error));
    this.#ownKeysError = undefined;
    return start;
  }

  /** Rethrows the error of a request for the consumer's own keys, and remembers a FORBIDDEN one. */
  #explainAndThrow(error: unknown): never {
    if (!isForbidden(error)) throw error;
    const { keys } = this.settings;
    const explained = keys.explainDenial(error, 'own keys');
    this.#ownKeysError = keys.toFailure(explained, this.#ownKeysError);
    throw explained;
  }

  async #runWhileActive(lock: Lock): Promise<void> {
    if (this.#stopping.signal.aborted) return lock[Symbol.asyncDispose]();
    const { keys, report } = this.settings;
    const calls = createGuardedController(this.#connection);
    this.#active = { lock, calls };
    linkToSignal(lock.signal, calls);
    const active = new CombinedSignal(this.#stopping.signal, lock.signal);
    const { signal: ending } = active;
    const lockSessionId = this.#connection.randomId();
    // Each acquisition of the lock gets a new scheduler, because calls from the previous one may
    // hang.
    const scheduler = new Scheduler(this.#connection, this.#tasks, this.concurrency);
    linkToSignal(ending, { abort: () => scheduler.stop() });
    const abandonAfterGrace = async (): Promise<void> => {
      await this.#connection.pause(HANDLER_GRACE_MS, this.#tasks.allEnded);
      scheduler.abandonDeliveries();
    };
    linkToSignal(lock.signal, { abort: () => void abandonAfterGrace() });
    await this.#repeat(ending, async () => {
      const startsAfter = await this.#register();
      if (ending.aborted) return;
      const context = {
        ...this.settings,
        lock,
        lockSessionId,
        startsAfter,
        ending,
        signal: calls.signal,
      };
      scheduler.start((stream, isRetry) =>
        new Delivery(context, keys.scope.open(stream), isRetry).run(),
      );
      await this.#watch(scheduler, ending);
    });
    active.release();
    if (!this.#stopping.signal.aborted) report(lock.signal.reason);
  }

  /**
   * Watches the streams, and schedules each stream that changes. A *catch-up* schedules all streams
   * once, for the events from before the watch. Returns if the watch is reset, because the watch
   * would then report the key of every commit. The caller starts a new watch.
   *
   * Both the watch and the catch-up can miss a commit that was in flight when the watch started.
   * That is no longer possible once the watch's resolved timestamp has passed its start
   * (`isResolvedPastStart`), so the catch-up then starts over.
   */
  async #watch(scheduler: Scheduler, signal: AbortSignal): Promise<void> {
    const { keys } = this.settings;
    const { scope } = keys;
    let catchUp: AbortController | undefined;
    let startedAtMs = Infinity;
    let isResolvedPastStart = false;
    try {
      for await (const change of scope.watch(signal)) {
        if (change.type === 'reset') return;
        if (change.type === 'put') {
          const stream = scope.findStreamOfCommit(change.key);
          if (stream === undefined) continue;
          // A deletion and a new life both write position 0, and end the backoff of an old event.
          if (change.keyText.endsWith(formatSortable(0))) scheduler.retryNow(stream);
          scheduler.schedule(stream);
        } else if (change.type === 'resolved' && !isResolvedPastStart) {
          // Taking the minimum also handles a clock that is set back.
          startedAtMs = Math.min(startedAtMs, Math.max(this.#connection.wallMs(), change.atMs));
          isResolvedPastStart = change.atMs > startedAtMs;
          if (catchUp !== undefined && !isResolvedPastStart) continue;
          // The watch is allowed, so delete any FORBIDDEN error that the `catch` below has stored.
          if (catchUp === undefined) await keys.clearScopeDenial();
          catchUp?.abort();
          catchUp = this.#startCatchUp(scheduler);
        }
      }
    } catch (error) {
      if (!isForbidden(error)) throw error;
      const explained = keys.explainDenial(error, 'streams');
      await keys.recordDenial(keys.scopeDenialKey, /* version */ undefined, explained);
      throw explained;
    } finally {
      catchUp?.abort();
    }
  }

  /**
   * Schedules every stream. It queues one at a time, so that new events do not wait behind all of
   * them.
   */
  #startCatchUp(scheduler: Scheduler): AbortController {
    const catchUp = new AbortController();
    let after: string | undefined;
    this.#tasks.start(() =>
      this.#repeat(catchUp.signal, async () => {
        for await (const stream of this.settings.keys.scope.listNames(catchUp.signal, after)) {
          if (catchUp.signal.aborted) return;
          await scheduler.scheduleAndWait(stream);
          after = stream;
        }
        catchUp.abort();
      }),
    );
    return catchUp;
  }

  /** Runs `step` in a loop until `signal` fires, with a pause after each failure. */
  async #repeat(signal: AbortSignal, step: () => Promise<void>): Promise<void> {
    while (!signal.aborted) {
      try {
        await step();
      } catch (error) {
        if (!signal.aborted && !this.#stopping.signal.aborted) this.settings.report(error);
        await this.#connection.pause(RETRY_MS, signal);
      }
    }
  }
}
