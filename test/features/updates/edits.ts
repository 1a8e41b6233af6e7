// Generates updates of two keys, in the ways in which programs write them.

import fc from 'fast-check';
import { isList, leafOf, sampleOf, type Loose, type ObjectShape, type Shape } from './shapes.js';

type Style = 'in place' | 'spread' | 'rebuild' | 'clone';

export interface Edit {
  readonly key: 0 | 1;
  /** Chooses a field or an item at each level. */
  readonly path: readonly number[];
  /** How the record is copied. */
  readonly style: Style;
  /** How the nested objects on the path are copied. */
  readonly nestedStyle: Style;
  readonly change: 'nothing' | 'set' | 'stray' | 'sort' | 'filter' | 'push';
}

export interface Program {
  readonly edits: readonly Edit[];
  readonly between: keyof typeof BETWEEN_KEYS;
}

/** Tells which object an object is a spread copy of. */
export type Sources = Map<object, object>;

const BETWEEN_KEYS = {
  nothing: ([a, b]) => [a, b],
  swap: ([a, b]) => [b, a],
  copy: ([a]) => [a, a],
  move: ([a]) => [undefined, a],
  'move a field': ([a, b]) => [Object.assign(a, { f0: b.f0 }), b],
  'swap fields': ([a, b]) => {
    [a.f0, b.f0] = [b.f0, a.f0];
    return [a, b];
  },
} satisfies Record<string, (values: Loose[]) => Loose[]>;

export const programs: fc.Arbitrary<Program> = fc.record({
  edits: fc.array(
    fc.record({
      key: fc.constantFrom(0, 1),
      path: fc.array(fc.nat(11), { minLength: 1, maxLength: 5 }),
      style: fc.constantFrom('in place', 'in place', 'spread', 'spread', 'rebuild', 'clone'),
      nestedStyle: fc.constantFrom('in place', 'spread', 'rebuild', 'clone'),
      change: fc.constantFrom('nothing', 'set', 'set', 'stray', 'sort', 'filter', 'push'),
    }),
    { minLength: 1, maxLength: 3 },
  ),
  between: fc.oneof(
    fc.constant('nothing' as const),
    fc.constantFrom(...(Object.keys(BETWEEN_KEYS) as Program['between'][])),
  ),
});

/** Returns the new values. Undefined deletes a key. */
export function runProgram(
  program: Program,
  shape: ObjectShape,
  given: Loose[],
  sources: Sources,
): Loose[] {
  const values = [...given];
  for (const edit of program.edits)
    values[edit.key] = applyEdit(edit, shape, values[edit.key], sources);
  return BETWEEN_KEYS[program.between](values);
}

function applyEdit(edit: Edit, shape: Shape, given: Loose, sources: Sources): Loose {
  const [choice = 0, ...path] = edit.path;
  if (typeof shape === 'string') {
    const { written } = leafOf(shape);
    return edit.change === 'nothing' ? given : written[(choice + 1) % written.length];
  }
  const value = copy(edit, given, sources);
  if (isList(shape)) {
    const at = choice % value.length;
    if (edit.change === 'sort') value.reverse();
    else if (edit.change === 'filter')
      return value.filter((_: Loose, index: number) => index !== at);
    else if (edit.change === 'push') value.unshift(sampleOf(shape[0]));
    else if (value.length > 0)
      value[at] = applyEdit(
        { ...edit, path, style: edit.nestedStyle },
        shape[0],
        value[at],
        sources,
      );
    return value;
  }
  if (edit.change === 'stray' && path.length === 0 && shape.mode !== 'strict') value.stray = true;
  const fields = Object.entries(shape.fields);
  const [name, field] = fields[(choice + 1) % fields.length] as [string, Shape];
  value[name] = applyEdit({ ...edit, path, style: edit.nestedStyle }, field, value[name], sources);
  return value;
}

function copy({ style }: Edit, value: Loose, sources: Sources): Loose {
  if (style === 'in place') return value;
  if (style === 'clone') return structuredClone(value);
  if (Array.isArray(value)) return [...value];
  if (style === 'rebuild') return Object.fromEntries(Object.entries(value));
  const spread = { ...value };
  sources.set(spread, sources.get(value) ?? value);
  return spread;
}
