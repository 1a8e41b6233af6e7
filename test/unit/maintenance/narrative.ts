import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { decodeRecord } from '../../../src/core/records/record.js';
import type { RpcKind, RpcResponse, RpcRequest } from '../../../src/io/messages/peer-rpcs.js';
import { isReplicaFailure, type ApplyResponse, type Peer } from '../../../src/io/messages/peer.js';
import { Conversation } from '../../support/conversation.js';
import type { StepRunner } from '../../support/golden.js';
import { termsOf, wrapPeer } from '../../sim/defects/wrap.js';
import { ScriptedCluster } from '../../sim/world/scripted-cluster.js';

const SECOND = 1_000;
const TOMBSTONE = 'a tombstone';

/**
 * How a request of one kind and its reply are described. Requests without an entry are left out.
 */
type Words = {
  readonly [K in RpcKind]?: {
    ask(request: RpcRequest<K>): string | undefined;
    reply(reply: RpcResponse<K>): string;
  };
};

const WORDS: Words = {
  introduce: {
    ask: ({ clusterIdentity }) =>
      clusterIdentity === '' ? 'who am I? My folder is empty' : undefined,
    reply: ({ remembers }) => (remembers === undefined ? 'I do not know you' : 'I remember you'),
  },
  'record-incarnation': {
    ask: () => 'record my new incarnation',
    reply: () => 'it is on disk',
  },
  promises: {
    ask: () => 'which ballots have you promised?',
    reply: ({ keys }) => (keys.length === 0 ? 'none' : `${keys.length}`),
  },
  horizons: {
    ask: () => 'where are your tombstone GC horizons?',
    reply: ({ horizons }) =>
      horizons.every((byte) => byte === 0) ? 'there are none' : 'here they are',
  },
  digests: {
    ask: () => 'compare digests',
    reply: ({ equal }) => (equal ? 'equal' : 'not equal'),
  },
  'promise-horizon': { ask: () => 'promise this horizon', reply: () => 'promised' },
  'seal-horizon': { ask: () => 'seal it', reply: () => 'sealed' },
  'release-horizon': { ask: () => 'release it', reply: () => 'released' },
  'commit-horizon': { ask: () => 'commit it', reply: () => 'committed' },
};

/** The steps that move a tombstone GC horizon. */
const HORIZON_STEPS: ReadonlySet<RpcKind> = new Set([
  'promise-horizon',
  'seal-horizon',
  'release-horizon',
  'commit-horizon',
]);

/**
 * Runs a scenario from golden/ on three real nodes that all hold every key, and records their
 * messages as lines of text. Gossip and background comparisons are left out. The steps are:
 *
 * ```
 * cluster                 starts three new nodes, n1 to n3
 * put n1 city Oslo        at QUORUM, through n1
 * delete n1 city
 * get n1 city
 * stop n3 | start n3
 * lose n3                 its disk is replaced by an empty one
 * advance 60              seconds
 * serves n3               waits until it does
 * disk city               what each node has on disk
 * ```
 */
export class ClusterRunner implements StepRunner {
  readonly events: string[] = [];
  readonly #conversation = new Conversation(this.events);
  readonly #cluster = new ScriptedCluster(3);
  /** The nodes that have begun to move a horizon. Their comparisons are recorded. */
  readonly #voting = new Set<string>();
  #isRecording = false;

  async perform(step: string): Promise<void> {
    const cluster = this.#cluster;
    const [verb = '', word = '', key = '', value = ''] = step.split(' ');
    switch (verb) {
      case 'cluster':
        cluster.via = (from, link) => this.#wrapWithRecording(from, link);
        for (const id of cluster.ids) await cluster.start(id);
        await cluster.untilServing(cluster.ids, SECOND);
        await cluster.advance(SECOND);
        this.#isRecording = true;
        break;
      case 'put':
        this.#answer(word, await cluster.put(word, key, value));
        await cluster.advance(SECOND);
        break;
      case 'delete':
        this.#answer(word, await cluster.put(word, key, undefined));
        await cluster.advance(SECOND);
        break;
      case 'get':
        this.#answer(word, (await cluster.get(word, key)) ?? 'nothing');
        break;
      case 'stop':
        await cluster.stop(word);
        break;
      case 'start':
        await cluster.start(word);
        cluster.reconnect();
        break;
      case 'lose':
        cluster.diskOf(word).restore();
        break;
      case 'advance':
        await cluster.advance(Number(word) * SECOND);
        break;
      case 'serves':
        await cluster.untilServing([word], 10 * SECOND);
        this.events.push(`${word} serves`);
        break;
      case 'disk':
        for (const id of cluster.ids) {
          this.events.push(`disk of ${id}: ${await this.#held(id, word)}`);
        }
        break;
      default:
        throw new Error(`no such step: ${step}`);
    }
  }

  #answer(node: string, text: string): void {
    this.#conversation.say(node, 'client', text);
  }

  async #held(id: string, key: string): Promise<string> {
    if (this.#cluster.running(id) === undefined) return 'it is stopped';
    const held = await this.#cluster.held(id, key);
    if (held !== 'absent') return held === '' ? TOMBSTONE : held;
    const { trees } = this.#cluster.node(id).replica;
    const { records } = trees.counts(partitionOf(hashKey(Buffer.from(key), false)));
    return records === 0 ? 'nothing' : 'something that a horizon hides';
  }

  /** Wraps the peer through which one node calls another, to record all messages. */
  #wrapWithRecording(from: string, link: Peer): Peer {
    const to = link.nodeId;
    return wrapPeer(link, {
      apply: (call, slot) => {
        const fields = decodeRecord(call.record);
        const value = Buffer.from(fields?.value ?? []).toString();
        this.#say(from, to, `${call.source} ${fields?.tombstone === true ? TOMBSTONE : value}`);
        const onApplied = (_: number, answer: ApplyResponse): void => {
          this.#say(to, from, isReplicaFailure(answer) ? answer.message : 'it is on disk');
          call.onApplied(slot, answer);
        };
        link.apply({ ...termsOf(call), onApplied }, 0);
      },
      scan: async (request, deadlineMs) => {
        this.#say(from, to, 'send me all records');
        const page = await link.scan(request, deadlineMs);
        this.#say(
          to,
          from,
          isReplicaFailure(page) ? page.message : `here they are, ${page.entries.length}`,
        );
        return page;
      },
      callRpc: async (kind, request, deadlineMs) => {
        const words = this.#shouldRecord(from, kind) ? WORDS[kind] : undefined;
        const asked = words?.ask(request);
        if (asked !== undefined) this.#say(from, to, asked);
        const reply = await link.callRpc(kind, request, deadlineMs);
        if (words !== undefined && asked !== undefined) {
          this.#say(to, from, isReplicaFailure(reply) ? reply.message : words.reply(reply));
        }
        return reply;
      },
    });
  }

  #shouldRecord(from: string, kind: RpcKind): boolean {
    if (kind === 'promise-horizon') this.#voting.add(from);
    if (kind === 'commit-horizon') this.#voting.delete(from);
    if (HORIZON_STEPS.has(kind) || !this.#cluster.serves(from)) return true;
    return kind === 'digests' && this.#voting.has(from);
  }

  #say(from: string, to: string, text: string): void {
    if (this.#isRecording) this.#conversation.say(from, to, text);
  }
}
