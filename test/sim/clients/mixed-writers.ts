import type { Kv } from '../../../src/client/api/types/kv.js';
import { StagedCommits } from '../../../src/coordinator/transactions/stages/staged-commits.js';
import { KvError } from '../../../src/core/errors.js';
import { around } from '../../features/transactions/interference.js';
import type { Stream } from '../world/seed.js';

export const WRITE_KINDS = ['plain', 'LINEARIZABLE', 'intents', 'stage'] as const;
export type WriteKind = (typeof WRITE_KINDS)[number];

export interface MixedWrite {
  readonly kind: WriteKind;
  readonly keys: readonly string[];
  /** Unique, and higher for each later write of a writer. */
  readonly value: string;
  state: 'running' | 'acknowledged' | 'failed';
  /** Set once a transaction has been acknowledged. */
  requestId?: string;
}

/** The keys whose next transaction must not be staged. */
const viaIntents = new Set<string>();

/** Call this once in each test that uses a {@link MixedWriter}. */
export function allowMixedWrites(): void {
  around(StagedCommits, 'chooseRoute', (chooseRoute, [attempt]) =>
    viaIntents.has(Buffer.from(attempt.request.operation.key).toString())
      ? undefined
      : chooseRoute(attempt),
  );
}

/** Writes its own two keys, one write at a time, through all four protocols. */
export class MixedWriter {
  readonly keys: readonly [string, string];
  readonly writes: MixedWrite[] = [];

  constructor(
    private readonly kv: Kv<string>,
    private readonly name: string,
    private readonly stream: Stream,
  ) {
    this.keys = [`${name}/a`, `${name}/b`];
  }

  /** Resolves when the write has succeeded or failed. */
  async write(kind = this.stream.pick(WRITE_KINDS)): Promise<MixedWrite> {
    const [a, b] = this.keys;
    const isTransaction = kind === 'intents' || kind === 'stage';
    const keys = isTransaction ? this.keys : [this.stream.pick(this.keys)];
    const value = `<${this.name} ${String(this.writes.length).padStart(4, '0')}>`;
    const write: MixedWrite = { kind, keys, value, state: 'running' };
    this.writes.push(write);
    if (kind === 'intents') viaIntents.add(a);
    else viaIntents.delete(a);
    try {
      if (isTransaction) {
        const { requestId } = await this.kv.transaction().put(a, value).put(b, value).commit();
        write.requestId = requestId;
      } else {
        const consistency = kind === 'plain' ? 'QUORUM' : kind;
        await this.kv.put(keys[0], value, { consistency });
      }
      write.state = 'acknowledged';
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      write.state = 'failed';
    }
    return write;
  }

  async writeWhile(goesOn: () => boolean): Promise<void> {
    while (goesOn()) await this.write();
  }

  /** The value of the key's last acknowledged write, or ''. */
  acknowledged(key: string): string {
    const isLast = ({ state, keys }: MixedWrite) => state === 'acknowledged' && keys.includes(key);
    return this.writes.findLast(isLast)?.value ?? '';
  }
}
