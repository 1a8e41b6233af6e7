import { setTimeout as sleep } from 'node:timers/promises';
import * as today from '../../../src/index.js';
import { createStream, type Stream } from '../../sim/world/seed.js';

export const BANK_PREFIX = 'lin/bank/';
const ACCOUNTS = ['0', '1', '2', '3', '4', '5'];
const TELLERS = ['ada', 'bob'];

/**
 * Transfers money between accounts whose sum must always be 0. Each transaction also increments its
 * teller's counter, which shows at the end how many transfers took effect.
 */
export class Bank {
  transfers = 0;
  unknown = 0;
  audits = 0;

  private constructor(
    private readonly kv: today.Kv<number>,
    private readonly sdk: typeof today,
    private readonly problem: (text: string) => void,
  ) {}

  static async open(
    endpoints: readonly string[],
    problem: (text: string) => void,
    sdk = today,
  ): Promise<Bank> {
    return new Bank(
      (await sdk.connect({ endpoints, codec: sdk.json<number>() })).namespace(BANK_PREFIX),
      sdk,
      problem,
    );
  }

  async run(seed: number, shouldContinue: () => boolean): Promise<void> {
    const work = async (teller: string): Promise<void> => {
      for (
        const stream = createStream(seed, teller);
        shouldContinue();
        await sleep(stream.exponential(50))
      ) {
        await (stream.chance(0.7) ? this.#transfer(teller, stream) : this.#audit()).catch(
          (error: unknown) => {
            if (!(error instanceof this.sdk.KvError) || error.code === 'INTERNAL')
              this.problem(String(error));
            else if (error.outcome === 'unknown') this.unknown++;
          },
        );
      }
    };
    await Promise.all(TELLERS.map(work));
  }

  /** Checks the sum and the number of transfers. The cluster must have recovered. */
  async judge(tell: (line: string) => void): Promise<void> {
    const { transfers, unknown } = this;
    await this.#audit(60_000);
    const counted = await this.#sumOf(TELLERS, 60_000);
    tell(
      `bank: ${transfers} transfers, ${unknown} of unknown outcome, ${this.audits} sums checked`,
    );
    if (counted < transfers || counted > transfers + unknown) {
      this.problem(
        `${counted} transfers took effect, but ${transfers} were committed and ${unknown} unknown`,
      );
    }
  }

  close(): Promise<void> {
    return this.kv.close();
  }

  async #transfer(teller: string, stream: Stream): Promise<void> {
    const amount = 1 + stream.below(100);
    const keys = [teller, ...stream.shuffled(ACCOUNTS).slice(0, 2)];
    await this.kv.atomic(keys, ([count = 0, from = 0, to = 0]) => [
      count + 1,
      from - amount,
      to + amount,
    ]);
    this.transfers++;
  }

  async #audit(timeoutMs?: number): Promise<void> {
    const sum = await this.#sumOf(ACCOUNTS, timeoutMs);
    this.audits++;
    if (sum !== 0) this.problem(`a snapshot of the accounts has the sum ${sum}`);
  }

  async #sumOf(keys: readonly string[], timeoutMs?: number): Promise<number> {
    return (await this.kv.snapshot(keys, { timeoutMs })).reduce(
      (sum, entry) => sum + (entry?.value ?? 0),
      0,
    );
  }
}
