import type { Operation } from '../../../src/coordinator/request.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { versionOf } from '../../../src/core/records/record.js';
import { compareVersions, readVersion, type Version } from '../../../src/core/records/version.js';
import type { NodeResponse } from '../../../src/io/messages/link.js';
import type {
  ApplyResponse,
  Peer,
  PrepareResponse,
  ReadResponse,
  ReplicaFailure,
} from '../../../src/io/messages/peer.js';
import { Conversation } from '../../support/conversation.js';
import type { StepRunner } from '../../support/golden.js';
import { readOne } from '../replica/fixtures.js';
import { wrapPeer } from '../../sim/defects/wrap.js';
import { getOf, NO_BYTES } from './fixture.js';
import { Cluster, KEY, linear, NODES, valueOf } from './rounds-cluster.js';

/** The time that a message takes between two nodes. To the node itself it takes none. */
const ONE_WAY_MS = 4;
/**
 * Longer than any round. It is also longer than a ballot lease, so the next round needs a prepare.
 */
const QUIET_MS = 200;

/**
 * Runs the scenario in golden/linearizable.txt, and records each message as a line of text. The
 * scenario sends LINEARIZABLE requests for one key to three nodes, with real coordinators and
 * replicas. It consists of these steps:
 *
 * ```
 * put n1 a                the client of n1 writes a
 * get n2                  the client of n2 reads
 * advance 2               milliseconds; a message between two nodes takes 4
 * wait                    until the clients have their answers, and all messages have arrived
 * disk                    what the replicas have on disk
 * ```
 */
export class RoundsRunner implements StepRunner {
  readonly events: string[] = [];
  readonly #conversation = new Conversation(this.events);
  readonly #ballots: Version[] = [];
  #cluster: Cluster | undefined;
  /** The number of clients that have no answer yet. */
  #waiting = 0;

  async perform(step: string): Promise<void> {
    const cluster = (this.#cluster ??= await Cluster.start((from, peer) =>
      this.#wrapWithRecording(from, peer),
    ));
    const [verb = '', word = '', value = ''] = step.split(' ');
    switch (verb) {
      case 'put':
        this.#begin(cluster, word, linear(value, NO_BYTES, cluster.id()));
        break;
      case 'get':
        this.#begin(cluster, word, getOf('k', { level: 'LINEARIZABLE', deadlineMs: Infinity }));
        break;
      case 'advance':
        await cluster.time.advance(Number(word));
        break;
      case 'wait':
        await cluster.time.until(() => this.#waiting === 0, 1_000);
        await cluster.time.advance(QUIET_MS);
        break;
      case 'disk':
        await this.#recordDisks(cluster);
        break;
      default:
        throw new Error(`no such step: ${step}`);
    }
  }

  #begin(cluster: Cluster, id: string, operation: Operation): void {
    this.#waiting += 1;
    const onResponse = (answer: NodeResponse): void => {
      this.#waiting -= 1;
      this.#conversation.say(id, 'client', answerText(answer));
    };
    const node = NODES.findIndex((one) => one.id === id);
    cluster.begin(node, { ...operation, onResponse });
  }

  async #recordDisks({ replicas, time }: Cluster): Promise<void> {
    for (const replica of replicas) {
      const held = await readOne({ replica, time }, KEY);
      const promised = replica.promises.of(KEY, hashKey(KEY, false));
      const promise =
        promised === undefined ? '' : `, and its promise of ${this.#ballot(promised)}`;
      this.events.push(`disk of ${replica.nodeId}: ${this.#found(held as ReadResponse)}${promise}`);
    }
  }

  /** Wraps the peer through which a node calls a replica, to delay and record all messages. */
  #wrapWithRecording(from: string, peer: Peer): Peer {
    const to = peer.nodeId;
    const asks = (text: string): void => this.#conversation.say(from, to, text);
    const answers = (text: string): void => this.#conversation.say(to, from, text);
    const travel = (arrive: () => void): void => {
      this.#cluster?.time.timers.after(from === to ? 0 : ONE_WAY_MS, arrive);
    };
    return wrapPeer(peer, {
      prepare: (call, slot) => {
        asks(`prepare ${this.#ballot(call.ballot)}`);
        const onPrepared = (_: number, answer: PrepareResponse): void =>
          travel(() => {
            answers(this.#promised(answer));
            call.onPrepared(slot, answer);
          });
        const heard = Object.create(call, { onPrepared: { value: onPrepared } }) as typeof call;
        travel(() => peer.prepare(heard, slot));
      },
      apply: (call, slot) => {
        asks(`${call.source} ${this.#record(call.record)}`);
        const onApplied = (_: number, answer: ApplyResponse): void =>
          travel(() => {
            answers(answer.kind === 'applied' ? 'it is on disk' : this.#refusal(answer));
            call.onApplied(slot, answer);
          });
        const heard = Object.create(call, { onApplied: { value: onApplied } }) as typeof call;
        travel(() => peer.apply(heard, slot));
      },
      read: (call, slot, part) => {
        asks(`read the ${part}`);
        const onRead = (_: number, answer: ReadResponse): void =>
          travel(() => {
            answers(this.#found(answer));
            call.onRead(slot, answer);
          });
        const heard = Object.create(call, { onRead: { value: onRead } }) as typeof call;
        travel(() => peer.read(heard, slot, part));
      },
    });
  }

  #promised(answer: PrepareResponse): string {
    if (answer.kind !== 'promised') return this.#refusal(answer);
    const held = answer.record ?? answer.header;
    return `promised; it holds ${held === undefined ? 'nothing' : this.#record(held)}`;
  }

  #found(answer: ReadResponse): string {
    if (answer.kind === 'absent') return 'nothing';
    return answer.kind === 'found' ? this.#record(answer.record ?? answer.header) : answer.message;
  }

  #refusal(
    answer: ReplicaFailure | { readonly kind: 'kept'; readonly header: Uint8Array },
  ): string {
    if (answer.kind === 'kept') return `refused: it holds ${this.#record(answer.header)}`;
    const { promised } = answer;
    return promised === undefined
      ? answer.message
      : `refused: it has promised ${this.#ballot(promised)}`;
  }

  /** Describes a record by its value and its version, which is a ballot. A header has no value. */
  #record(record: Uint8Array): string {
    const value = valueOf(record);
    const ballot = this.#numbered(versionOf(record));
    return value === undefined ? ballot : `${value} (${ballot})`;
  }

  #ballot(ballot: Uint8Array): string {
    return this.#numbered(readVersion(ballot, 0));
  }

  /** Ballots are numbered in order of appearance. In a narrative, later ones must be higher. */
  #numbered(ballot: Version): string {
    const known = this.#ballots.findIndex((one) => compareVersions(one, ballot) === 0);
    if (known >= 0) return `ballot ${known + 1}`;
    const last = this.#ballots.at(-1);
    if (last !== undefined && compareVersions(last, ballot) > 0) {
      throw new Error('a ballot appears after a higher one: tell the narrative in another order');
    }
    return `ballot ${this.#ballots.push(ballot)}`;
  }
}

function answerText({ code, result, record }: NodeResponse): string {
  if (code !== undefined) return code;
  return result === undefined ? `the value is ${valueOf(record)}` : 'stored';
}
