// A node uses internals of two libraries, and checks at startup that they are as expected. Each
// test imitates an incompatible release by rewriting the library's source.

import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { startKvctl } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';

/** A script for `node --require` that rewrites the source of a package as it is loaded. */
function buildRewriteScript(library: string, from: string, to: string): string {
  return `
    const { prototype } = require('node:module');
    const compile = prototype._compile;
    prototype._compile = function (code, file, ...rest) {
      const isChanged = file.includes('node_modules/${library}/');
      return compile.call(this, isChanged ? code.replaceAll('${from}', '${to}') : code, file, ...rest);
    };`;
}

// The rows rename a private method or field, change a signature, or remove native functions.
test.each([
  ['classic-level', '_write (', '_commit ('],
  ['classic-level', '_write (options)', '_write (options, callback)'],
  ['classic-level', '(__dirname)', '(__dirname) && {}'],
  ['classic-level', '(__dirname)', '(__dirname); delete module.exports.snapshot_close'],
  ['@grpc/grpc-js', 'nextCall', 'innerCall'],
  ['@grpc/grpc-js', 'incomingEncoding', 'encoding'],
])('a node refuses to start if %s has changed %s to %s', async (library, from, to) => {
  const folder = tempFolder();
  const [script, data] = [join(folder, 'rewrite.cjs'), join(folder, 'data')];
  writeFileSync(script, buildRewriteScript(library, from, to));
  const members = `n1=127.0.0.1:${(await freePorts(1))[0]}`;
  const serve = ['serve', '--node', 'n1', '--members', members, '--data', data];
  const { child, ended } = startKvctl(serve, { nodeFlags: ['--require', script] });
  onTestFinished(() => void child.kill());
  const { code, stderr } = await ended;
  expect(stderr).toMatch(new RegExp(`${library}.* does not work with Quorate`));
  expect(code).toBeGreaterThan(0);
  expect(existsSync(data)).toBe(false);
});
