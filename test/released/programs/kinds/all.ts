import { KEY_KINDS, SINGLE_REQUEST_KINDS } from './keys.js';
import type { CallKinds } from './kind.js';
import { STREAM_KINDS } from './streams.js';
import { CALLBACK_KINDS, TRANSACTION_KINDS } from './transactions.js';
import { WORK_KINDS } from './work.js';

/** The kinds of one family take similar paths through the SDK. */
export const KIND_FAMILIES: readonly CallKinds[] = [
  SINGLE_REQUEST_KINDS,
  KEY_KINDS,
  TRANSACTION_KINDS,
  CALLBACK_KINDS,
  STREAM_KINDS,
  WORK_KINDS,
];

export const CALL_KINDS: CallKinds = Object.fromEntries(
  KIND_FAMILIES.flatMap((family) => Object.entries(family)),
);
