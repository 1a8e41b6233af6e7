// The reference pages are generated from the code. These tests keep them current and complete.

import { readFileSync, writeFileSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import { readSources } from '../source-tree.js';
import { membersOf } from './declarations.js';
import { kvctlPage } from './kvctl-page.js';
import { metricsPage } from './metrics-page.js';
import { isMethod, isOptional, readChapters, sdkPage } from './sdk-page.js';

test.each([
  ['src/client/docs/reference.md', sdkPage],
  ['cli/reference.md', kvctlPage],
  ['cluster/docs/metrics.md', metricsPage],
])('%s equals the page generated from the code', (path, generate) => {
  if (process.env['UPDATE_GOLDEN'] === '1') writeFileSync(path, generate());
  const advice = 'To update it: UPDATE_GOLDEN=1 npm test test/conventions/reference';
  expect(readFileSync(path, 'utf8'), advice).toBe(generate());
});

test('the page of metrics has a row for each declared metric, even one that is usually absent', () => {
  const declared = readSources('cli').flatMap(
    ({ text }) => text.match(/(?<=\b(?:metric|histogram)\(\s*')\w+/g) ?? [],
  );
  const listed = metricsPage().matchAll(/^\| `(?:quorate_(?:gateway_)?)?(\w+)/gm);
  expect(Array.from(listed, ([, name = '']) => name).sort()).toEqual(declared.sort());
});

describe('the doc comments of the SDK', () => {
  // The declarations on the SDK's reference page. An exported name can have several, and the first
  // is used.
  const exported = [...readChapters().values()].flat().map(([first]) => first);
  const members = exported.flatMap((owner) =>
    membersOf(owner).map((member) => ({ owner: owner.name, member })),
  );
  const namesOf = (found: typeof members) =>
    found.map(({ owner, member }) => `${owner}.${member.name}`);

  test('give the default of each option', () => {
    const options = members.filter(
      ({ owner, member }) => /Options$|Defaults$/.test(owner) && isOptional(member),
    );
    expect(options.length).toBeGreaterThan(100);
    expect(namesOf(options.filter(({ member }) => !/default/i.test(member.doc)))).toEqual([]);
  });

  test('describe each method', () => {
    // Keyv describes the methods of its adapters, and JsonKv only narrows the types of Kv.
    const methods = members.filter(
      ({ owner, member }) =>
        isMethod(member) &&
        member.name !== 'constructor' &&
        !/^(?:KeyvQuorate|JsonKv)$/.test(owner),
    );
    const described = new Set(namesOf(methods.filter(({ member }) => member.doc !== '')));
    expect(namesOf(methods).filter((name) => !described.has(name))).toEqual([]);
  });
});
