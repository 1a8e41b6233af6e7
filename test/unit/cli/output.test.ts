import { describe, expect, test } from 'vitest';
import { renderTable } from '../../../cli/output/output.js';

describe('a table', () => {
  test('aligns columns, numbers to the right, without trailing spaces', () => {
    const table = renderTable<{ name: string; size: number }>(
      [
        { title: 'NAME', cell: ({ name }) => name },
        { title: 'SIZE', align: 'right', cell: ({ size }) => String(size) },
        { title: 'NOTE', cell: () => '' },
      ],
      [
        // The combining diaeresis takes no column.
        { name: 'Zu\u0308rich', size: 5 },
        { name: 'a', size: 12_345 },
      ],
    );
    expect(table.normalize('NFC')).toBe(
      ['NAME     SIZE  NOTE', 'Zürich      5', 'a       12345', ''].join('\n'),
    );
  });

  test.each([
    ['東京', 4],
    ['サー', 4],
    ['ｻｰﾊ', 3],
    ['서울'.normalize('NFD'), 4],
    ['Ａ、', 4],
    ['𠮷', 2],
    ['😀', 2],
    ['👍🏽', 2],
    ['👩‍👩‍👧', 2],
    ['🇨🇭🇯🇵', 4],
    ['❤️', 2],
    ['1️⃣', 2],
    ['©é…1', 4],
  ])('gives %s a width of %i', (text, width) => {
    const columns = [
      { title: 'NAME', cell: () => text },
      { title: 'N', cell: () => '1' },
    ];
    // The second column starts at position 6: after "NAME" and a gap of two spaces.
    expect(renderTable(columns, [0])).toBe(`NAME  N\n${text}${' '.repeat(6 - width)}1\n`);
  });

  test('escapes control characters', () => {
    expect(renderTable([{ title: 'A', cell: (text: string) => text }], ['\u001b[31m\n'])).toBe(
      'A\n\\u001b[31m\\n\n',
    );
  });
});
