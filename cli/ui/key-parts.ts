import { formatVersion, type Version } from '../../src/core/records/version.js';
import { usageError } from '../failure.js';
import type { Look, Seen } from '../observe/look.js';
import { servingAmong } from '../observe/replicas.js';
import type { VersionParts } from './api.js';

export function versionParts(version: Version): VersionParts {
  const text = formatVersion(version);
  return { text, wallMs: version.wallMs, counter: version.logical, writer: text.slice(-16) };
}

const reach = ({ report }: Seen) =>
  report?.peers.filter(({ state }) => state === 'connected').length ?? -1;

/**
 * The member with this id. Without an id: the first of `among` that serves and reaches most others.
 * The page names nodes only by id, so it cannot make the console connect anywhere else.
 */
export function chooseNode({ nodes }: Look, id: string, among = nodes): Seen {
  const node =
    id === ''
      ? servingAmong(among).toSorted((a, b) => reach(b) - reach(a))[0]
      : nodes.find((each) => each.id === id);
  if (node === undefined) throw usageError(`there is no node "${id}"`, 'Choose another one.');
  return node;
}
