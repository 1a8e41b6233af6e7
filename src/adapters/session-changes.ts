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

/**
 * Gives `stored` the fields in which `next` differs from any of its `earlier` states. A change inside
 * an object is made inside the stored one, and is dropped if another request has removed that.
 */
function applyChanges(
  stored: SessionFields,
  earlier: readonly SessionFields[],
  next: SessionFields,
): SessionFields {
  const result = new Map(Object.entries(stored));
  for (const name of new Set([next, ...earlier].flatMap((each) => Object.keys(each)))) {
    const [value, current] = [fieldOf(next, name), result.get(name)];
    const before = earlier.map((each) => fieldOf(each, name));
    if (before.every((each) => isDeepStrictEqual(each, value))) continue;
    if (value === undefined) result.delete(name);
    else if (!hasFields(value) || !before.every(hasFields)) result.set(name, value);
    else if (hasFields(current)) result.set(name, applyChanges(current, before, value));
  }
  return Object.fromEntries(result);
}

function fieldOf(fields: SessionFields, name: string): unknown {
  return Object.hasOwn(fields, name) ? fields[name] : undefined;
}

function hasFields(value: unknown): value is SessionFields {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}
