// Converts between the application's events and stored ones.

import { invalidArgument } from '../../../core/errors.js';
import { jsonCodec } from '../../api/codecs/codec.js';
import { encodeOutput, parseWith, type StandardSchema } from '../../api/codecs/json.js';
import { cloneJson, encodeJson } from '../../api/entry.js';
import type { StreamEvent } from '../../api/types/streams.js';

export class EventCodec<E> {
  constructor(private readonly schema: StandardSchema<E> | undefined) {}

  /** Returns a copy of the events as they will be stored. Throws if they could not be read back. */
  encodeAll(events: readonly E[]): readonly unknown[] {
    if (!Array.isArray(events) || events.length === 0 || events.includes(undefined))
      throw invalidArgument('events', 'must be an array of one or more JSON values');
    const copies: readonly unknown[] = cloneJson(events);
    return this.schema
      ? copies.map((copy, index) => this.encode(`events[${index}]`, copy as E))
      : copies;
  }

  encode(field: string, event: E): unknown {
    if (event === undefined) throw invalidArgument(field, 'must be a JSON value');
    const json = encodeJson(event);
    return jsonCodec.decode(this.schema ? encodeOutput(this.schema, field, json) : json);
  }

  decode(stream: string, stored: StreamEvent<unknown>): StreamEvent<E> {
    if (this.schema === undefined) return stored as StreamEvent<E>;
    const { position, event } = stored;
    const label = `the event at ${position} of the stream ${JSON.stringify(stream)}`;
    return { position, event: parseWith(this.schema, label, event) };
  }
}
