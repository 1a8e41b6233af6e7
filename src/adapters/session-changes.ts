// Tracks what one request has changed in its copy of a stored session. A save writes only that, so
// a slow request cannot bring back what another has removed, such as the user after a logout.

import { isDeepStrictEqual } from 'node:util';

/** A session as parsed JSON. */
export type SessionFields = Readonly<Record<string, unknown>>;

export class SessionChanges {
  /** The copy's fields at each save since the last successful one, any of which may be stored. */
  readonly #unsaved: SessionFields[] = [];

  constructor(
    readonly id: string,
    /** The copy's fields when it was loaded, or at its latest save. */
    private fields: SessionFields,
  ) {}

  copy(): SessionChanges {
    return new SessionChanges(this.id, this.fields);
  }

  /** Calls `write` with a function that applies the changes in `fields` to the stored session. */
  async save(
    fields: SessionFields,
    write: (apply: (stored: SessionFields) => SessionFields) => Promise<unknown>,
  ): Promise<void> {
    this.#unsaved.push(this.fields);
    this.fields = fields;
    const earlier = [...this.#unsaved];
    // The cookie is always written, because the session's expiry is derived from it.
    await write((stored) => ({
      ...applyChanges(stored, earlier, fields),
      cookie: fields['cookie'],
    }));
    if (this.fields === fields) this.#unsaved.length = 0;
  }
}

/** Gives `stored` the top-level fields in which `next` differs from any of its `earlier` states. */
function applyChanges(
  stored: SessionFields,
  earlier: readonly SessionFields[],
  next: SessionFields,
): SessionFields {
  const result = new Map(Object.entries(stored));
  for (const name of new Set([next, ...earlier].flatMap((each) => Object.keys(each)))) {
    const value = fieldOf(next, name);
    const before = earlier.map((each) => fieldOf(each, name));
    if (!isUnchanged(value, before))
      result.set(name, withoutRemoved(value, before, result.get(name)));
  }
  return Object.fromEntries(result);
}

/**
 * Returns `value` without the parts that it has only carried along from `before`, and that another
 * request has since deleted from `stored`, or set to null or false. It takes nothing else from
 * `stored`, which may describe another user by now.
 */
function withoutRemoved(value: unknown, before: readonly unknown[], stored: unknown): unknown {
  const isEditedObject = hasFields(value) && before.every(hasFields);
  if (stored === undefined || stored === null || stored === false)
    return isEditedObject || isUnchanged(value, before) ? stored : value;
  if (!isEditedObject || !hasFields(stored)) return value;
  return Object.fromEntries(
    Object.entries(value).map(([name, field]) => {
      const earlier = before.map((each) => fieldOf(each, name));
      return [name, withoutRemoved(field, earlier, fieldOf(stored, name))];
    }),
  );
}

function isUnchanged(value: unknown, before: readonly unknown[]): boolean {
  return before.every((each) => isDeepStrictEqual(each, value));
}

function fieldOf(fields: SessionFields, name: string): unknown {
  return Object.hasOwn(fields, name) ? fields[name] : undefined;
}

function hasFields(value: unknown): value is SessionFields {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}
