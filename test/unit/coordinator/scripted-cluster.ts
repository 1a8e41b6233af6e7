import type {
  CoordinatorContext,
  RequestScope,
  IntentWaiter,
} from '../../../src/coordinator/context.js';
import { HedgePolicy } from '../../../src/coordinator/peers/hedge-policy.js';
import { DEFAULT_IN_FLIGHT, InFlight } from '../../../src/coordinator/in-flight.js';
import type { StepOptions } from '../../../src/coordinator/paxos/linear-task.js';
import { confirmMinVersion } from '../../../src/coordinator/reads/confirm-min-version.js';
import { LinearRounds } from '../../../src/coordinator/paxos/linear-rounds.js';
import type { PeerState } from '../../../src/coordinator/peers/peer-state.js';
import { startRead } from '../../../src/coordinator/reads/read-operation.js';
import { Router } from '../../../src/coordinator/peers/routes.js';
import { resolveTarget, type RequestTarget } from '../../../src/coordinator/validation.js';
import { WriteOperation } from '../../../src/coordinator/writes/write-operation.js';
import { HybridClock } from '../../../src/core/clocks/hlc.js';
import type { KvError } from '../../../src/core/errors.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { headerOf } from '../../../src/core/records/record.js';
import { encodeVersion, type Version, ZERO_VERSION } from '../../../src/core/records/version.js';
import type { Decision } from '../../../src/core/transactions/decision.js';
import type {
  ApplyResponse,
  Peer,
  PrepareResponse,
  PrepareCall,
  ReadResponse,
  ReplicaFailure,
} from '../../../src/io/messages/peer.js';
import { seededRandom } from '../../support/seeded-random.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import {
  getOf,
  placementOf,
  putOf,
  recordAt,
  START_MS,
  versionAt,
  type OperationInput,
  type TestOperation,
} from './fixture.js';
import { idleNodeOptions } from './idle-node.js';

export type Answer = ApplyResponse | PrepareResponse | ReadResponse;

export const PROMISED: Answer = { kind: 'promised' };
export const APPLIED: Answer = { kind: 'applied' };
export const ABSENT: Answer = { kind: 'absent' };
export const BUSY: ReplicaFailure = { kind: 'refused', code: 'OVERLOADED', message: 'busy' };
export const LOST: ReplicaFailure = { kind: 'failed', code: 'UNAVAILABLE', message: 'broken' };
export const UNSENT: ReplicaFailure = { kind: 'unreachable', code: 'UNAVAILABLE', message: 'cut' };

export function found(record: Uint8Array): Answer {
  return { kind: 'found', header: headerOf(record), record };
}

export function kept(record: Uint8Array): Answer {
  return { kind: 'kept', header: headerOf(record) };
}

/** Returns the refusal of a replica that has promised another coordinator the ballot at `atMs`. */
export function preempted(atMs: number): ReplicaFailure {
  const promised = encodeVersion(versionAt(atMs, 8));
  return { kind: 'refused', code: 'REFUSED', message: 'promised', promised };
}

/** The writer id in the coordinator's own stamps. */
export const OWN_WRITER = 7;
/** The coordinator has run for this long when a test begins, so that no time of a call is 0. */
export const UPTIME_MS = 1_000;

interface Choices {
  readonly replicas?: number;
  readonly self?: string;
  readonly maxBytes?: number;
  readonly backlogBytes?: number;
}

interface Input extends OperationInput {
  readonly timeoutMs?: number;
}

/** A call that the coordinator has sent to a replica. */
interface Sent {
  readonly node: string;
  readonly kind: string;
  readonly reply: (answer: never) => void;
}

/** A round's wait for the transaction whose intent is in its way. */
interface Wait {
  readonly waiter: IntentWaiter;
  readonly scope: RequestScope;
  readonly decide: (decision: Decision) => void;
  readonly fail: (error: KvError) => void;
}

/**
 * Runs the operations of one coordinator on the key `k`. The replicas n1, n2 and so on do nothing
 * by themselves: the test decides when and how each call is answered. Every random pause is half of
 * its upper bound.
 */
export class ScriptedCluster {
  readonly time = createVirtualTime(START_MS - UPTIME_MS);
  readonly context: CoordinatorContext;
  readonly rounds: LinearRounds;
  /** The replicas that are not connected. */
  readonly down = new Set<string>();
  /** The hints that were stored. `n3 at n1` means that n1 holds a hint for n3. */
  readonly hints: string[] = [];
  readonly observed: Version[] = [];
  readonly waits: Wait[] = [];
  /** The record that was proposed last. {@link serve} reports it in promises. */
  held: Uint8Array | undefined;
  lastPrepare: PrepareCall | undefined;
  isQuarantined = false;
  /** Replaces the coordinator's clock as the source of stamps. */
  stamp: (() => Promise<Version>) | undefined;
  readonly #router: Router;
  readonly #incarnations = {
    version: 0,
    changedAt: (id: string) => Number(id === this.#nodeWithLostData),
  };
  #nodeWithLostData = '';
  readonly #unanswered: Sent[] = [];
  /** The calls that {@link calls} has not reported yet. */
  readonly #unseen: Sent[] = [];
  #ids = 0;

  static async start(choices: Choices = {}): Promise<ScriptedCluster> {
    const cluster = new ScriptedCluster(choices);
    // Read the hedging clock regularly, or it would take the uptime for a pause of the process.
    for (let ms = 10; ms <= UPTIME_MS; ms += 10) cluster.context.hedging.activeTimeMs(ms);
    await cluster.time.advance(UPTIME_MS);
    return cluster;
  }

  private constructor({ replicas = 3, self = 'n1', maxBytes = 1e9, backlogBytes = 1e9 }: Choices) {
    const { clock, timers } = this.time;
    const nodes = Array.from({ length: replicas }, (_, i) => ({ id: `n${i + 1}`, zone: 'a' }));
    const list = [...nodes.keys()];
    const placement = placementOf(nodes, () => list);
    const writer = { hi: 0, lo: OWN_WRITER };
    const hlc = new HybridClock({
      wallMs: () => clock.wallMs(),
      writer,
      maxDriftMs: 500,
      after: ZERO_VERSION,
    });
    const peerOf = (id: string): Peer => this.#replica(id);
    const routing = {
      ...idleNodeOptions(clock),
      nodeId: self,
      clock,
      backlogBytes,
      peerOf,
      placement: () => placement,
    };
    this.#router = new Router(routing);
    this.context = {
      ...routing,
      keyGroups: false,
      clusterId: 'test',
      timers,
      random: { ...seededRandom(1), fraction: () => 0.5 },
      limits: DEFAULT_LIMITS,
      maxDriftMs: 500,
      stamp: () => this.stamp?.() ?? Promise.resolve(hlc.stamp() as Version),
      observe: (version) => {
        this.observed.push(version);
        hlc.observe(version);
      },
      isQuarantined: () => this.isQuarantined,
      keepHint: (target, _key, holder) => this.hints.push(`${target} at ${holder}`),
      incarnations: this.#incarnations,
      inFlight: new InFlight(clock, timers, { ...DEFAULT_IN_FLIGHT, maxBytes }),
      hedging: new HedgePolicy(),
      counters: { rounds: 0, repairs: 0, hedges: 0, shed: 0 } as CoordinatorContext['counters'],
      routes: () => this.#router.routes(),
      rounds: {
        read: (target) => this.rounds.read(target),
        write: (target, outcome, above) => this.rounds.write(target, outcome, above),
      },
      confirmMinVersion: (operation, record) => confirmMinVersion(this.context, operation, record),
      intents: {
        settle: () => Promise.resolve(),
        givesUpOnMissing: () => false,
        completeRead: (operation, answer) => operation.onResponse(answer),
        waitFor: (_intent, waiter, scope) =>
          new Promise((decide, fail) => {
            this.waits.push({ waiter, scope, decide, fail });
          }),
      },
    };
    this.rounds = new LinearRounds(this.context);
  }

  /**
   * Starts a LINEARIZABLE put. By default, its request id is from the millisecond before the test
   * began.
   */
  put(value: string, input: Input = {}, id = this.#id()): TestOperation {
    const record = recordAt('k', value, 0, { version: id });
    const put = putOf('k', record, this.#timed({ level: 'LINEARIZABLE', ...input }));
    this.rounds.put(this.#target(put), id);
    return put;
  }

  /** Starts a read that runs as a round. With `step`, it is a step of a transaction. */
  round(step?: StepOptions, input: Input = {}, scope?: RequestScope): TestOperation {
    const get = getOf('k', this.#timed({ level: 'LINEARIZABLE', ...input }));
    this.rounds.read(this.#target(get), step, scope);
    return get;
  }

  /** Starts a plain write, by default at QUORUM. */
  write(record: Uint8Array, input: Input = {}): TestOperation {
    const put = putOf('k', record, this.#timed(input));
    new WriteOperation(this.context, this.#target(put), this.nowMs).start();
    return put;
  }

  get(input: Input = {}): TestOperation {
    const get = getOf('k', this.#timed(input));
    startRead(this.context, get, this.nowMs);
    return get;
  }

  cancel(operation: TestOperation): void {
    this.context.inFlight.find(operation)?.cancel();
  }

  get nowMs(): number {
    return this.time.clock.monotonicMs();
  }

  peer(node: string): PeerState {
    return this.#router.peer(node) as PeerState;
  }

  /** Tells the coordinator that the node has lost its data. */
  loseData(node: string): void {
    this.#nodeWithLostData = node;
    this.#incarnations.version = 1;
  }

  /** Moves the clock to the operation's deadline, without running any timer. */
  reachDeadline({ deadlineMs }: TestOperation): void {
    this.time.clock.monotonicMs = () => deadlineMs;
  }

  /** Each of the nodes answers its oldest call. */
  async answer(answer: Answer, ...nodes: string[]): Promise<void> {
    await this.time.runReady();
    for (const node of nodes) this.#reply(this.#unansweredBy(node)[0], answer);
    await this.time.runReady();
  }

  /** The node answers its newest call, and leaves older ones waiting. */
  answerNewest(answer: Answer, node: string): void {
    this.#reply(this.#unansweredBy(node).at(-1), answer);
  }

  /** All replicas promise and accept, until no call is left. */
  async serve(): Promise<void> {
    await this.time.runReady();
    for (let sent; (sent = this.#unanswered[0]); await this.time.runReady()) {
      const promise = { kind: 'promised', record: this.held } as const;
      this.#reply(sent, sent.kind === 'prepare' ? promise : APPLIED);
    }
  }

  /**
   * Lists the calls that were sent since the last use of this method, such as `prepare n1 n2,
   * accept n1 n2 n3`.
   */
  async calls(): Promise<string> {
    await this.time.runReady();
    const words = this.#unseen.splice(0).map(({ kind, node }, i, all) => {
      if (i === 0) return `${kind} ${node}`;
      return kind === all[i - 1]?.kind ? ` ${node}` : `, ${kind} ${node}`;
    });
    return words.join('');
  }

  /** Ignores earlier calls and waits for the next ones, such as `20 ms: prepare n3`. */
  async nextCalls(): Promise<string> {
    await this.calls();
    const sinceMs = this.nowMs;
    await this.time.until(() => this.#unseen.length > 0, 1_000);
    return `${this.nowMs - sinceMs} ms: ${await this.calls()}`;
  }

  #id(): Version {
    return { ...versionAt(-1, 9), logical: this.#ids++ };
  }

  #timed({ timeoutMs = 1_000, ...input }: Input): OperationInput {
    return { ...input, deadlineMs: this.nowMs + timeoutMs };
  }

  #target(operation: TestOperation): RequestTarget {
    return resolveTarget(
      operation,
      hashKey(operation.key, false),
      this.#router.routes(),
    ) as RequestTarget;
  }

  #unansweredBy(node: string): Sent[] {
    return this.#unanswered.filter((sent) => sent.node === node);
  }

  #reply(sent: Sent | undefined, answer: Answer): void {
    if (sent === undefined) throw new Error(`no call waits for the answer ${answer.kind}`);
    this.#unanswered.splice(this.#unanswered.indexOf(sent), 1);
    sent.reply(answer as never);
  }

  #replica(node: string): Peer {
    const { down } = this;
    const take = (kind: string, reply: Sent['reply']): void => {
      const sent = { node, kind, reply };
      this.#unanswered.push(sent);
      this.#unseen.push(sent);
    };
    return {
      nodeId: node,
      get connected() {
        return !down.has(node);
      },
      apply: (call, slot) => {
        if (call.source === 'accept') this.held = call.record;
        take(call.source, (answer) => call.onApplied(slot, answer));
      },
      read: (call, slot, part) => {
        const kind = call.isHedging === true ? `hedged ${part}` : part;
        take(kind, (answer) => call.onRead(slot, answer));
      },
      prepare: (call, slot) => {
        this.lastPrepare = call;
        take('prepare', (answer) => call.onPrepared(slot, answer));
      },
      scan: () => Promise.resolve(UNSENT),
      ping: () => Promise.resolve(UNSENT),
      callRpc: () => Promise.resolve(UNSENT),
    };
  }
}

/** Returns a copy of the record with one wrong bit. */
export function damaged(record: Uint8Array): Uint8Array {
  return Uint8Array.from(record, (byte, at) => (at === record.length - 1 ? byte ^ 1 : byte));
}
