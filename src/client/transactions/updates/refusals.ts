// The errors of updates that cannot be stored exactly.

import { KvError } from '../../../core/errors.js';
import { pathOf, type JsonNode, type Mismatch } from '../../api/codecs/json-tree.js';
import { formatPath } from '../../api/codecs/lossy-json.js';
import { formatKey } from '../../api/entry.js';

const WITHOUT_SCHEMA = 'update the key through kv.withCodec(json())';
const DISCARD =
  'To discard what the read loses, call tx.delete and then tx.put for that key in a transaction.';

/** `action` continues "the update ...". */
export function refuseLoss(
  key: Uint8Array,
  [node, read]: Mismatch,
  action: string,
  canDiscard = true,
): KvError {
  const [problem, remedy] = read
    ? ['is not read as it is stored', `Remove its conversion from the schema, or ${WITHOUT_SCHEMA}`]
    : ['is unknown to the schema', `Use looseObject, or ${WITHOUT_SCHEMA}`];
  const advice = canDiscard ? `${remedy}. ${DISCARD}` : `${remedy}.`;
  return refuse(key, node, `${problem}, and the update ${action}`, advice);
}

export function refuseRounded(key: Uint8Array, node: JsonNode): KvError {
  const problem = `would be written as ${node.text}, to which a stored number was rounded`;
  const remedy =
    'Store such numbers as strings. To convert a stored one, edit its text through kv.withCodec(textCodec)';
  return refuse(key, node, problem, `${remedy}. Untouched top-level fields keep their digits.`);
}

export function refuseMisread(key: Uint8Array, node: JsonNode): KvError {
  const remedy = `Use a custom codec that converts both ways, or ${WITHOUT_SCHEMA}.`;
  return refuse(key, node, 'would not be read as the update wrote it', remedy);
}

function refuse(key: Uint8Array, node: JsonNode, problem: string, advice: string): KvError {
  const field = `${formatPath(pathOf(node))} of the key ${formatKey(key)}`;
  return new KvError('INVALID_ARGUMENT', `value: ${field} ${problem}; nothing was written`, {
    advice,
  });
}
