// Limits the repeated fields of requests, before they are decoded. An element can take two bytes on
// the wire and over a hundred on the heap, so the limit on a message's size does not protect a
// node's memory.

import { invalidArgument } from '../../core/errors.js';
import { MAX_TRANSACTION_KEYS } from '../../core/transactions/transaction.js';
import { v1 } from './messages.js';
import protobuf from './protobuf.js';

const MAX_BATCH_ITEMS = 10_000;
/** For lists of nodes or features. It is far above what any release has. */
const MAX_NAMES = 1_024;
/** For the changes in one poll of a watch group. An SDK connection has at most 8,192 watches. */
const MAX_RANGES = 10_000;

const VARINT = 0;
const LENGTH_DELIMITED = 2;

interface List {
  readonly name: string;
  readonly max: number;
  /** Numbers may arrive one by one, or packed into one field. */
  readonly hasNumbers?: true;
}

/** By field number: a message's lists, and its nested messages that have some. */
interface Lists {
  readonly [field: number]: List | { readonly nested: Lists };
}

const names = (name: string): List => ({ name, max: MAX_NAMES });

/** Every message with a list that a client can send, except those of frame-decoder.ts. */
const LISTS = new Map<object, Lists>([
  [v1.BatchRequest, { 1: { name: 'items', max: MAX_BATCH_ITEMS } }],
  [v1.CommitRequest, { 1: { name: 'items', max: MAX_TRANSACTION_KEYS } }],
  [v1.FinalizeRequest, { 1: names('dead') }],
  [v1.ChangeMembersRequest, { 3: names('nodes'), 6: names('absent'), 7: names('lost') }],
  [v1.Faults, { 1: names('drop_to'), 2: names('drop_from') }],
  [v1.Hello, { 5: names('hello.members'), 8: names('hello.knows'), 9: names('hello.needs') }],
  [
    v1.RangeRequest,
    {
      25: {
        nested: {
          4: { name: 'group.added', max: MAX_RANGES },
          5: { name: 'group.removed', max: MAX_RANGES, hasNumbers: true },
        },
      },
    },
  ],
]);

/**
 * Returns the total number of elements in the lists of an encoded message of the generated class
 * `type`. Throws INVALID_ARGUMENT at the first element beyond a limit, and another error if the
 * bytes are malformed.
 */
export function checkLists(type: object, bytes: Uint8Array): number {
  const lists = LISTS.get(type);
  // A nested message that occurs twice is merged, so its occurrences share their counts.
  return lists === undefined ? 0 : countElements(bytes, lists, new Map());
}

/** Uses the reader of the generated decoders, so that both find the same fields. */
function countElements(bytes: Uint8Array, lists: Lists, counts: Map<List, number>): number {
  const reader = new protobuf.Reader(bytes);
  let total = 0;
  const count = (list: List): void => {
    const length = (counts.get(list) ?? 0) + 1;
    if (length > list.max) throw invalidArgument(list.name, `too many, the limit is ${list.max}`);
    counts.set(list, length);
    total++;
  };
  while (reader.pos < reader.len) {
    const tag = reader.uint32();
    const wireType = tag & 7;
    const field = lists[tag >>> 3];
    if (field === undefined || (wireType !== LENGTH_DELIMITED && wireType !== VARINT)) {
      reader.skipType(wireType);
    } else if ('nested' in field) {
      if (wireType === VARINT) reader.skip();
      else total += countElements(reader.bytes(), field.nested, counts);
    } else if (field.hasNumbers && wireType === LENGTH_DELIMITED) {
      // Only the last byte of a varint is below 0x80.
      for (const byte of reader.bytes()) if (byte < 0x80) count(field);
    } else {
      reader.skipType(wireType);
      count(field);
    }
  }
  return total;
}
