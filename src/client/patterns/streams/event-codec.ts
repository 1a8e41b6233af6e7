// Converts between the application's events and stored ones.

import { invalidArgument } from '../../../core/errors.js';
import { parseWith, type StandardSchema } from '../../api/codecs/json.js';
import { cloneJson } from '../../api/entry.js';
import type { StreamEvent } from '../../api/types/streams.js';

export class EventCodec<E> {
  constructor(private readonly schema: StandardSchema<E> | undefined) {}

  /** Returns a copy of the events as they will be stored. Throws if they could not be read back. */
  encodeAll(events: readonly E[]): readonly unknown[] {
    if (!Array.isArray(events) || events.length === 0 || events.includes(undefined))
      throw invalidArgument('events', 'must be an array of one or more JSON values');
    const copies: readonly unknown[] = cloneJson(events);
    if (this.schema) copies.forEach((copy, index) => this.#check(`events[${index}]`, copy));
    return copies;
  }

  encode(field: string, event: E): unknown {
    if (event === undefined) throw invalidArgument(field, 'must be a JSON value');
    const copy = cloneJson(event);
    this.#check(field, copy);
    return copy;
  }

  decode(stream: string, stored: StreamEvent<unknown>): StreamEvent<E> {
    if (this.schema === undefined) return stored as StreamEvent<E>;
    const { position, event } = stored;
    const label = `the event at ${position} of the stream ${JSON.stringify(stream)}`;
    return { position, event: parseWith(this.schema, label, event) };
  }

  #check(field: string, stored: unknown): void {
    // Check a copy, because a schema may modify its input.
    if (this.schema) parseWith(this.schema, field, cloneJson(stored));
  }
}
