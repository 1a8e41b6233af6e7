// Tracks what one request has changed in its copy of a stored session. A save writes only that, so
// a slow request cannot bring back what another has removed, such as the user after a logout.

import { isDeepStrictEqual } from 'node:util';

/** A session as parsed JSON. */
export type SessionFields = Readonly<Record<string, unknown>>;

export class SessionChanges {
  /** The top-level fields that have changed since the last successful save. */
  readonly #unsaved = new Set<string>();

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
    for (const name of Object.keys({ ...this.fields, ...fields }))
      if (!isDeepStrictEqual(this.fields[name], fields[name])) this.#unsaved.add(name);
    this.fields = fields;
    // The cookie is always written, because the session's expiry is derived from it.
    const changed = new Set([...this.#unsaved, 'cookie']);
    await write((stored) =>
      Object.fromEntries([
        ...Object.entries(stored).filter(([name]) => !changed.has(name)),
        ...Object.entries(fields).filter(([name]) => changed.has(name)),
      ]),
    );
    if (this.fields === fields) this.#unsaved.clear();
  }
}
