/** What became of an addition, as far as its client knows. */
export type Added =
  /** `sum` is the resulting sum, if the client learned it. */
  | { readonly kind: 'counted'; readonly sum?: number }
  | { readonly kind: 'never' }
  | { readonly kind: 'unknown' };

interface Addition {
  readonly name: string;
  readonly delta: number;
  readonly startedMs: number;
  endedMs: number;
  became: Added;
}

/**
 * Law: an acknowledged addition counts exactly once, and one with an unknown outcome at most once.
 * All deltas are positive, so each covers the interval from the previous sum to its own. No two
 * intervals overlap, and an addition that ended before another began lies below it.
 */
export class CounterWatch {
  readonly #additions: Addition[] = [];

  constructor(
    private readonly nowMs: () => number,
    private readonly problem: (text: string) => void,
  ) {}

  get isUsed(): boolean {
    return this.#additions.length > 0;
  }

  /** How many additions have this result. */
  count(kind: Added['kind']): number {
    return this.#additions.filter(({ became }) => became.kind === kind).length;
  }

  /** Returns a function for reporting the result. A client that dies never calls it. */
  begins(name: string, delta: number): (became: Added) => void {
    const startedMs = this.nowMs();
    const became: Added = { kind: 'unknown' };
    const addition: Addition = { name, delta, startedMs, endedMs: Infinity, became };
    this.#additions.push(addition);
    return (told) => {
      addition.endedMs = this.nowMs();
      addition.became = told;
    };
  }

  /** `sum` is what the counter holds once nobody adds any more. */
  judge(sum: number): void {
    const least = this.#totalOf('counted');
    const most = least + this.#totalOf('unknown');
    if (sum < least || sum > most) {
      this.problem(`a counter holds ${sum} where ${least} to ${most} were added`);
    }
    const told = this.#additions
      .flatMap((addition) => {
        const { became } = addition;
        return became.kind === 'counted' && became.sum !== undefined
          ? [{ ...addition, sum: became.sum }]
          : [];
      })
      .toSorted((a, b) => a.sum - b.sum);
    let reached = 0;
    let latestStartMs = 0;
    for (const { name, delta, sum: own, startedMs, endedMs } of told) {
      const what = `the addition of ${delta} by ${name}, told ${own},`;
      if (own - delta < reached) this.problem(`${what} covers what another one has added`);
      if (endedMs < latestStartMs) this.problem(`${what} ended before one below it began`);
      reached = own;
      latestStartMs = Math.max(latestStartMs, startedMs);
    }
    if (reached > sum) this.problem(`a counter holds ${sum} where one was told ${reached}`);
  }

  #totalOf(kind: Added['kind']): number {
    return this.#additions.reduce(
      (total, { delta, became }) => (became.kind === kind ? total + delta : total),
      0,
    );
  }
}
