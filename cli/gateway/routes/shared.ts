// The body parser, queues, errors and signals that several of the gateway's routes share.

import { invalidArgument, messageOf } from '../../../src/core/errors.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Entry, Kv, Queue } from '../../../src/index.js';
import { inNamespace } from '../../options/connection.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { findJsonLoss } from '../../operations/json-loss.js';
import { HttpError } from '../problem.js';

/** Parses the data of a job, or the events of a stream. */
export function parseJsonBody(body: Buffer): unknown {
  let text: string;
  let value: unknown;
  try {
    text = new TextDecoder('utf-8', { fatal: true }).decode(body);
    value = JSON.parse(text);
  } catch (error) {
    throw invalidArgument('body', `must be JSON: ${messageOf(error)}`);
  }
  const loss = findJsonLoss(text);
  if (loss !== undefined) throw invalidArgument('body', loss);
  return value;
}

export function getQueue(
  kv: Kv<Uint8Array>,
  { name, namespace }: { name: string; namespace?: string | undefined },
): Queue<unknown> {
  return inNamespace(kv, namespace).queue(name);
}

/** Combines two signals of one request. A signal that lives longer would leak memory here. */
export function eitherSignal(first: AbortSignal, second: AbortSignal | undefined): AbortSignal {
  return second ? AbortSignal.any([first, second]) : first;
}

/** The error for a failed condition on `key`. `found` is the key's current entry, if it has one. */
export function conditionError(
  status: number,
  key: Uint8Array,
  { found, requestId }: { found: Entry<unknown> | undefined; requestId?: string },
): HttpError {
  const version = found && formatVersion(found.version);
  const state = version === undefined ? 'does not exist' : `has version ${version}`;
  const message = `the condition failed: ${bytesToDisplay(key)} ${state}`;
  return new HttpError('LOST', message, { status, key: bytesToJson(key), version, requestId });
}

/** The error for an append to a stream whose `length` is not the expected one. */
export function wrongLengthError(stream: string, length: number, requestId?: string): HttpError {
  const message = `the condition failed: the stream ${JSON.stringify(stream)} has the length ${length}`;
  return new HttpError('LOST', message, { stream, length, requestId });
}
