// A key template is the `--key` of `kvctl import`. `{name}` stands for a field of the record, and
// doubled braces for literal ones. The last argument of `renderKey` is the record's JSON text,
// which matters only for the digits of numbers.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import {
  findLiteralField,
  parseKeyTemplate,
  renderKey,
} from '../../../cli/commands/import/key-template.js';

function keyOf(template: string, record: unknown): string {
  const rendered = renderKey(parseKeyTemplate(template), record, JSON.stringify(record));
  return rendered.ok ? rendered.key : `rejected: ${rendered.reason}`;
}

describe('a key template', () => {
  const city = { name: 'Vila', lat: '42.5', lng: '1.5', country: 'AD', area: { code: 7 } };

  test('replaces names by fields', () => {
    expect(keyOf('city/{country}/{name}/{lat},{lng}', city)).toBe('city/AD/Vila/42.5,1.5');
  });

  test('finds nested fields by dots, unless a field has the whole name', () => {
    expect(keyOf('{area.code}', city)).toBe('7');
    expect(keyOf('{area.code}', { ...city, 'area.code': 'whole' })).toBe('whole');
  });

  test('turns doubled braces into single ones', () => {
    expect(keyOf('{{{name}}}', city)).toBe('{Vila}');
  });

  test('rejects a record if a field is missing, null, an object or an array, and names the field', () => {
    expect(keyOf('{nmae}', city)).toBe('rejected: has no field "nmae"');
    expect(keyOf('{area.x}', city)).toBe('rejected: has no field "area.x"');
    expect(keyOf('{area}', city)).toBe(
      'rejected: field "area" is an object, which cannot be part of a key',
    );
    expect(keyOf('{a}', { a: null })).toBe(
      'rejected: field "a" is null, which cannot be part of a key',
    );
    expect(keyOf('{a}', 'text')).toBe('rejected: has no field "a"');
    expect(keyOf('{toString}', {})).toBe('rejected: has no field "toString"');
  });

  test('names the first field that is empty', () => {
    const rendered = renderKey(parseKeyTemplate('{a}/{b}/{c}'), { a: 'x', b: '', c: '' }, '');
    expect(rendered).toEqual({ ok: true, key: 'x//', emptyField: 'b' });
  });

  test.each([
    // The template, a record, and the key that the user probably meant.
    ['order/{{customer}}/{id}', { customer: 7, id: 1 }, 'order/{7}/1'],
    ['order/{{customer}}/{id}', { Customer: '7', id: '1' }, 'order/{7}/1'],
    ['{id}/{{to.city}}', { to: { city: 'Bern' }, id: 1 }, '1/{Bern}'],
    ['{{id}}/{id}', { id: 1 }, '{1}/1'],
  ])('such as %s is found to have a field name as literal text', (source, record, meant) => {
    const advised = `{{{${findLiteralField(parseKeyTemplate(source), record)?.field}}}}`;
    expect(keyOf(source.replace(/\{\{.*?\}\}/, advised), record)).toBe(meant);
  });

  test.each(['{{shop}}/{name}', '{{{country}}}/{name}', 'country/{name}'])(
    'such as %s has no field name as literal text',
    (source) => {
      expect(findLiteralField(parseKeyTemplate(source), city)).toBeUndefined();
    },
  );

  test('keeps all digits of a number, and gives equal numbers the same text', () => {
    const template = parseKeyTemplate('{id}');
    for (const [number, text] of [
      ['12345678901234567890', '12345678901234567890'],
      ['0.12345678901234567891', '0.12345678901234567891'],
      ['1.50', '1.5'],
      ['true', 'true'],
    ]) {
      const json = `{"id":${number},"x":[{"id":1}]}`;
      expect(renderKey(template, JSON.parse(json), json)).toEqual({ ok: true, key: text });
    }
  });

  test('keeps the digits of a number in an array, and in JSON with spaces', () => {
    const json = '{ "a": [ 7,\n 12345678901234567890 ], "b" : { "c" : 1.50 } }';
    const rendered = renderKey(parseKeyTemplate('{a.0}/{a.1}/{b.c}'), JSON.parse(json), json);
    expect(rendered).toEqual({ ok: true, key: '7/12345678901234567890/1.5' });
  });

  test.each(['{', 'a}', '{}', '{a', 'no fields', ''])('such as %j is refused', (text) => {
    expect(() => parseKeyTemplate(text)).toThrow(/^--key/);
  });

  test('can produce any text by doubling its braces', () => {
    fc.assert(
      fc.property(fc.string(), (text) => {
        const escaped = text.replaceAll('{', '{{').replaceAll('}', '}}');
        expect(keyOf(`{f}/${escaped}`, { f: 'x' })).toBe(`x/${text}`);
      }),
      { seed: 1, numRuns: 300 },
    );
  });
});
