// `kvctl token` adds, lists and removes the tokens with which clients of a gateway choose an
// identity. An identity is a TLS certificate and its private key, in one PEM file or in a folder.
// The hashes of its tokens are stored in a token file beside it.

import { existsSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { syncFolder } from '../../../src/io/sync-folder.js';
import { KvCommand } from '../../options/kv-command.js';
import { openIdentity, outputFormatOf } from '../../options/settings.js';
import { notFoundError, usageError } from '../../output/failure.js';
import type { Permissions } from '../../output/file-permissions.js';
import { followLinks, OutputFile, PRIVATE_FILE_MODE } from '../../output/output-file.js';
import { note, printRows, printView, type Column } from '../../output/output.js';
import {
  createToken,
  readTokenFile,
  tokenFileOf,
  type TokenFile,
} from '../../gateway/token-file.js';
import { lockTokenFile } from './token-lock.js';

const GROUP_AND_OTHERS_READ = 0o044;

const IDENTITY_ARGUMENT = ['<file>', 'identity file, such as clients/shop.pem'] as const;
const COLUMNS: readonly Column<{ id: string; createdAt: string }>[] = [
  { title: 'ID', cell: ({ id }) => id },
  { title: 'CREATED AT', cell: ({ createdAt }) => createdAt },
];

export function tokenCommand(): KvCommand {
  const add = new KvCommand('add', 'create a token for an identity, and print it')
    .argument(...IDENTITY_ARGUMENT)
    .details(
      `
Stores the token's hash in NAME.tokens, beside NAME.pem. \`kvctl gateway --tokens FOLDER\` serves
each such pair of files in its folder, and needs no restart. The identity keeps its other tokens.

Example:
  TOKEN=$(kvctl token add clients/shop.pem)
  kvctl gateway --tokens clients
  curl -g -H "Authorization: Bearer $TOKEN" http://127.0.0.1:7100/v1/keys/shop/a`,
    )
    .action(addToken);
  const list = new KvCommand('list', "list the IDs of an identity's tokens, oldest first")
    .argument(...IDENTITY_ARGUMENT)
    .action(listTokens);
  const remove = new KvCommand('remove', 'remove a token, which also ends its watches')
    .argument(...IDENTITY_ARGUMENT)
    .argument('<id>', 'ID of the token, from `kvctl token list`')
    .action(removeToken);
  return new KvCommand('token', 'manage the tokens of HTTP clients')
    .addCommand(add)
    .addCommand(list)
    .addCommand(remove);
}

async function addToken(identityPath: string, _: object, command: KvCommand): Promise<void> {
  const { path, name, role, identityFile } = locateTokenFile(identityPath);
  const { token, id, line } = createToken();
  await updateFile(path, ({ lines }) => [...lines, line], choosePermissions(identityFile));
  await printView(outputFormatOf(command), { token, id, identity: name, role }, `${token}\n`);
  note(
    `Added token ${id} for ${name}, with the rights of the role ${role}. It is not shown again.`,
  );
  const folder = dirname(path);
  note(
    existsSync(join(folder, 'ca.pem'))
      ? `Its hash is in ${path}. Copy that file and the identity into the folder of \`kvctl gateway --tokens\`. Do not give a gateway ${folder} itself, which has the CA's key.`
      : `Its hash is in ${path}. Serve it with: kvctl gateway --tokens ${folder}`,
  );
}

async function listTokens(identityPath: string, _: object, command: KvCommand): Promise<void> {
  const { path, name } = locateTokenFile(identityPath);
  const { tokens, invalidLines } = readTokenFile(path);
  const rows = tokens.map(({ id, createdAt }) => ({ id, createdAt }));
  await printRows(outputFormatOf(command), COLUMNS, rows);
  if (tokens.length === 0) note(`${name} has no tokens in ${path}.`);
  if (invalidLines.length > 0)
    note(`warning: ${path}: line ${invalidLines.join(', ')} is not the hash of a token`);
}

async function removeToken(identityPath: string, id: string): Promise<void> {
  const { path, name } = locateTokenFile(identityPath);
  // The argument may be a token by mistake, which must not be printed.
  if (!/^[\da-f]{8}$/.test(id))
    throw usageError('id: must be 8 hexadecimal digits', 'See `kvctl token list`.');
  await updateFile(path, ({ lines, tokens }) => {
    const token = tokens.find((candidate) => candidate.id === id);
    if (token) return lines.filter((line) => !line.includes(token.hash));
    throw notFoundError(`${name} has no token ${id}`, 'See `kvctl token list`.');
  });
  note(`Removed token ${id} of ${name}. Gateways that read ${path} reject it within 2 seconds.`);
}

/** Returns the path of an identity's token file, and the identity's name, role and own path. */
function locateTokenFile(
  identityPath: string,
): Record<'path' | 'name' | 'role' | 'identityFile', string> {
  const source = openIdentity(identityPath);
  const { name, role } = source.identity.holder;
  // An identity can also be given as PEM text, which begins with dashes. Otherwise `label` is its
  // path.
  if (source.pathOrPem.includes('-----')) throw usageError('file: must be a path, not PEM text');
  return { path: tokenFileOf(source.label), name, role, identityFile: source.label };
}

/**
 * Returns the permissions for a new token file. A gateway must read both the identity and its
 * tokens, so the token file gets the owner, group and read bits of the identity's private key.
 */
function choosePermissions(identityPath: string): Permissions {
  const isFolder = statSync(identityPath).isDirectory();
  const { uid, gid, mode } = statSync(isFolder ? join(identityPath, 'tls.key') : identityPath);
  return { uid, gid, mode: PRIVATE_FILE_MODE | (mode & GROUP_AND_OTHERS_READ) };
}

/**
 * Rewrites the token file under its lock, and syncs the change. Otherwise a concurrent command or a
 * power failure could bring a removed token back.
 */
async function updateFile(
  path: string,
  update: (file: TokenFile) => readonly string[],
  initialPermissions?: Permissions,
): Promise<void> {
  const targetPath = followLinks(path);
  const lock = await lockTokenFile(targetPath);
  try {
    const lines = update(readTokenFile(path)).filter((line) => line !== '');
    await OutputFile.replace(path, lines.map((line) => `${line}\n`).join(''), {
      initialPermissions,
    });
    await syncFolder(dirname(targetPath));
  } finally {
    await lock.close();
  }
}
