import { readFileSync } from 'node:fs';
import { status } from '@grpc/grpc-js';
import { expect, test } from 'vitest';
import { ERROR_CODES, KvError, type ErrorCode } from '../../src/core/errors.js';
import { toGrpcStatus } from '../../src/wire/server/grpc-status.js';

test('proto/README.md gives each error code the status and the trailer that a node sends', () => {
  // A row has a gRPC status, the retryable error codes that map to it, and the other codes that do.
  const rows = readFileSync('proto/README.md', 'utf8').matchAll(
    /^\| `([A-Z_]+)` +\|(.*)\|(.*)\|$/gm,
  );
  const listed = [...rows].flatMap(([, name, retryable = '', final = '']) => [
    ...(retryable.match(/\w+/g) ?? []).map((code) => `${code} ${name} true`),
    ...(final.match(/\w+/g) ?? []).map((code) => `${code} ${name} false`),
  ]);
  const sent = Object.keys(ERROR_CODES).map((code) => {
    const error = toGrpcStatus(new KvError(code as ErrorCode, ''), 'n1', '/quorate.v1.Kv/Commit');
    return `${code} ${status[error.code]} ${error.metadata.get('quorate-retryable').join()}`;
  });
  expect(listed.sort()).toEqual(sent.sort());
});
