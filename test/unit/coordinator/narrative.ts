import { isConsistency } from '../../../src/core/quorums/consistency.js';
import type { ErrorCode } from '../../../src/core/errors.js';
import { decodeRecord, headerOf, versionOf } from '../../../src/core/records/record.js';
import { encodeVersion, readVersion, type Version } from '../../../src/core/records/version.js';
import type { NodeResponse } from '../../../src/io/messages/link.js';
import type { ApplyResponse, ReadResponse } from '../../../src/io/messages/peer.js';
import type { StepRunner } from '../../support/golden.js';
import {
  bytes,
  createWorld,
  operationOf,
  NO_BYTES,
  placementOf,
  recordAt,
  START_MS,
  versionAt,
  type TestOperation,
  type World,
} from './fixture.js';
import { ScriptedPeer, type SentCall } from './scripted-peer.js';

/**
 * Runs a scenario from golden/ on a coordinator with scripted replicas. A scenario has these steps:
 *
 * ```
 * cluster n1/a n2/a n3/b          every key's preference list; the first is the coordinator
 * put v1@5 QUORUM                 value v1 stamped 5 ms after the start; `x@5` is a tombstone, `v1@5+20` expires 20 ms later
 * get QUORUM min=@7 receipt       options: receipt, zone=a, min=@7, timeout=50
 * n2 applied | kept v2@9 | found v1@5 | absent | refused CODE | failed CODE | unreachable
 * n2 found v1@5 horizon=@9          an answer of a replica that has committed this horizon; copies are told with the horizon they carry
 * down n2 | up n2 | advance 10 | cancel | quarantine
 * ```
 */
export class ScriptedRunner implements StepRunner {
  readonly events: string[] = [];
  #world: World | undefined;
  readonly #peers = new Map<string, ScriptedPeer>();
  #operation: TestOperation | undefined;
  #told = 0;

  async perform(step: string): Promise<void> {
    const [verb = '', ...words] = step.split(' ');
    switch (verb) {
      case 'cluster':
        this.#build(words);
        break;
      case 'put':
      case 'get':
        this.#start(verb, words);
        break;
      case 'cancel':
        this.world.coordinator.cancel(this.#operation as TestOperation);
        break;
      case 'advance':
        await this.world.time.advance(Number(words[0]));
        break;
      case 'quarantine':
        this.world.quarantined = true;
        break;
      case 'down':
      case 'up':
        this.#peer(words[0] ?? '').connected = verb === 'up';
        break;
      default:
        this.#peer(verb).answer(answerOf(words));
    }
    this.#recordAnswers();
    for (const hint of this.world.hinted.splice(0)) this.events.push(`owed ${hint}`);
  }

  get world(): World {
    if (this.#world === undefined) throw new Error('a narrative starts with `cluster`');
    return this.#world;
  }

  #build(words: readonly string[]): void {
    const nodes = words.map((word) => {
      const [id = '', zone = ''] = word.split('/');
      return { id, zone };
    });
    this.#peers.clear();
    for (const { id } of nodes) {
      this.#peers.set(id, new ScriptedPeer(id, (nodeId, sent) => this.#recordSent(nodeId, sent)));
    }
    this.#world = createWorld({
      placement: placementOf(nodes, () => nodes.map((_, index) => index)),
      peerOf: (nodeId) => this.#peer(nodeId),
    });
  }

  #start(kind: 'get' | 'put', words: readonly string[]): void {
    const option = (name: string): string | undefined =>
      words.find((word) => word.startsWith(`${name}=`))?.slice(name.length + 1);
    const level = words.find((word) => isConsistency(word));
    const min = option('min');
    this.#told = 0;
    this.#operation = operationOf(
      kind,
      bytes('k'),
      kind === 'put' ? recordOf(words[0] ?? '') : NO_BYTES,
      {
        level: level ?? 'QUORUM',
        zone: option('zone') ?? '',
        receipt: words.includes('receipt'),
        minVersion: min === undefined ? NO_BYTES : encodeVersion(versionAt(Number(min.slice(1)))),
        deadlineMs: this.world.time.clock.monotonicMs() + Number(option('timeout') ?? 1_000),
      },
    );
    this.world.coordinator.execute(this.#operation);
  }

  #peer(nodeId: string): ScriptedPeer {
    const peer = this.#peers.get(nodeId);
    if (peer === undefined) throw new Error(`there is no node ${nodeId}`);
    return peer;
  }

  #recordSent(nodeId: string, sent: SentCall): void {
    const what =
      sent.kind === 'read'
        ? `read ${sent.part}`
        : `${sent.call.source} ${recordText(sent.call.record)}${horizonText(sent.call.horizon)}`;
    this.events.push(`-> ${nodeId} ${what}`);
  }

  #recordAnswers(): void {
    const answers = this.#operation?.answers ?? [];
    for (const answer of answers.slice(this.#told)) this.events.push(...answerText(answer));
    this.#told = answers.length;
  }
}

function recordOf(word: string): Uint8Array {
  const [value = '', at = ''] = word.split('@');
  const [stamp, ttl] = at.split('+').map(Number) as [number, number?];
  return recordAt('k', value, stamp, {
    tombstone: value === 'x',
    ...(ttl === undefined ? {} : { expiresAtMs: START_MS + stamp + ttl }),
  });
}

function answerOf(words: readonly string[]): ApplyResponse | ReadResponse {
  const [kind = '', word = ''] = words;
  const at = words.find((one) => one.startsWith('horizon=@'))?.slice('horizon=@'.length);
  const horizon = at === undefined ? {} : { horizon: encodeVersion(versionAt(Number(at))) };
  switch (kind) {
    case 'applied':
      return { kind };
    case 'absent':
      return { kind, ...horizon };
    case 'kept':
      return { kind, header: headerOf(recordOf(word)) };
    case 'found': {
      const record = recordOf(word);
      return { kind, header: headerOf(record), record, ...horizon };
    }
    case 'header': {
      return { kind: 'found', header: headerOf(recordOf(word)), ...horizon };
    }
    case 'unreachable':
      return { kind, code: 'UNAVAILABLE', message: 'not connected' };
    case 'refused':
    case 'failed':
      return { kind, code: word as ErrorCode, message: word };
    default:
      throw new Error(`no such answer: ${kind}`);
  }
}

function versionText(version: Version): string {
  return `@${version.wallMs - START_MS}`;
}

function horizonText(horizon: Uint8Array): string {
  return horizon.length === 0 ? '' : ` horizon=${versionText(readVersion(horizon, 0))}`;
}

function recordText(record: Uint8Array): string {
  const fields = decodeRecord(record);
  if (fields === undefined) return 'no record';
  const value = fields.tombstone ? 'x' : Buffer.from(fields.value).toString('utf8');
  const { expiresAtMs, version } = fields;
  const ttl = expiresAtMs === undefined ? '' : `+${expiresAtMs - version.wallMs}`;
  return value + versionText(version) + ttl;
}

function answerText(answer: NodeResponse): string[] {
  const told: string[] = [];
  if (answer.code !== undefined) {
    told.push(`${answer.code}, outcome ${answer.outcome}: ${answer.message}`);
  } else if (answer.record !== undefined) {
    told.push(`answered ${recordText(answer.record)}`);
  } else {
    told.push('answered');
  }
  if (answer.shadowingHeader !== undefined) {
    told.push(`  shadowed by ${versionText(versionOf(answer.shadowingHeader))}`);
  }
  if (answer.receipt !== undefined) {
    const { needed, answered, replicas } = answer.receipt;
    const each = replicas.map(
      ({ node, result, version }) =>
        `${node} ${result}${version === undefined ? '' : versionText(version)}`,
    );
    told.push(`  receipt: ${answered} of ${needed}: ${each.join(', ')}`);
  }
  return told;
}
