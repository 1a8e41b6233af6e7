import { describe, expect, test } from 'vitest';
import { LinkedList } from '../../../src/core/linked-list.js';

describe('a linked list', () => {
  test.each(['abc', 'acb', 'bac', 'bca', 'cab', 'cba'])(
    'keeps its members in order of arrival while they leave in the order %s',
    (order) => {
      const list = new LinkedList<string>();
      let expected = ['a', 'b', 'c'];
      const removers = new Map(expected.map((member) => [member, list.add(member)]));
      for (const leaving of order) {
        removers.get(leaving)?.();
        expected = expected.filter((member) => member !== leaving);
        expect([list.size, list.toArray()]).toEqual([expected.length, expected]);
      }
      list.add('d');
      expect(list.toArray()).toEqual(['d']);
    },
  );

  test('ignores a second removal, even if the member has been added again', () => {
    const list = new LinkedList<string>();
    const remove = list.add('a');
    remove();
    list.add('a');
    remove();
    expect([list.size, list.toArray()]).toEqual([1, ['a']]);
  });
});
