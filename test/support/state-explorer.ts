/** A protocol with a finite number of states. */
export interface StateModel<State> {
  readonly first: State;
  /** Every event that can happen next, with the state after it. */
  steps(state: State): Iterable<readonly [event: string, next: State]>;
  /** Says what is wrong with the state, if anything. */
  violation(state: State): string | undefined;
  /** Must be equal for two states only if they are equal. */
  serialize(state: State): string;
}

export interface Exploration {
  readonly states: number;
  /** The first violation, and the shortest sequence of events that leads to it. */
  readonly violation?: { readonly what: string; readonly events: readonly string[] };
}

type Trace = { readonly event: string; readonly before: Trace } | undefined;

/** Visits all reachable states, breadth first, until one has a violation. */
export function exploreStates<State>(model: StateModel<State>): Exploration {
  const seen = new Set([model.serialize(model.first)]);
  const frontier: [State, Trace][] = [[model.first, undefined]];
  while (frontier.length > 0) {
    for (const [state, trace] of frontier.splice(0)) {
      const what = model.violation(state);
      if (what !== undefined)
        return { states: seen.size, violation: { what, events: eventsOf(trace) } };
      for (const [event, next] of model.steps(state)) {
        const name = model.serialize(next);
        if (seen.has(name)) continue;
        seen.add(name);
        frontier.push([next, { event, before: trace }]);
      }
    }
  }
  return { states: seen.size };
}

function eventsOf(trace: Trace): string[] {
  return trace === undefined ? [] : [...eventsOf(trace.before), trace.event];
}
