// What the planted mutants call, in the process that runs the tests.

const active = process.env['QUORATE_MUTANT'];

/** The mutants that could have made a difference since this set was last emptied. */
export const reached = new Set<string>();

/** Shared by all test files that run in this process. */
export const trial = { hasFailed: false };

/** Whether the mutant acts. */
export function reach(name: string): boolean {
  if (active === undefined) reached.add(name);
  return name === active;
}

/** For expressions without effects. Only a test in which the two differ can notice the mutant. */
export function choose(name: string, mutated: () => unknown, original: () => unknown): unknown {
  if (name === active) return mutated();
  const value = original();
  if (active !== undefined || reached.has(name)) return value;
  try {
    if (!Object.is(mutated(), value)) reached.add(name);
  } catch {
    reached.add(name);
  }
  return value;
}
