import { describe, expect, test } from 'vitest';
import { completeWords, formatCompletion } from '../../../cli/commands/meta/complete.js';
import { createProgram } from '../../../cli/program.js';

const program = createProgram();

/** Returns the completions of the last word, which is empty after a space. */
function words(...line: string[]): string[] {
  return completeWords(program, line).words.map(([word]) => word);
}

describe('completing a command line', () => {
  test('offers commands and subcommands', () => {
    expect(words('')).toEqual(expect.arrayContaining(['get', 'put', 'import', 'cluster', 'serve']));
    expect(words('clu')).toEqual(['cluster']);
    expect(words('cluster', '')).toEqual(expect.arrayContaining(['status', 'members']));
    expect(words('ver')).toEqual(['verify', 'version']);
    expect(words('repair', '--n')).toEqual(['--node']);
    expect(words('verify', '--l')).toEqual(['--limit']);
    expect(words('--endpoints', 'a:1', 'node', 'st')).toEqual(['status']);
  });

  test('does not offer internal commands', () => {
    expect(words('')).not.toContain('complete');
    expect(words('')).not.toContain('echo-server');
  });

  test('offers the options of a command and the global options', () => {
    expect(words('get', 'k', '--')).toEqual(
      expect.arrayContaining(['--key-hex', '--receipt', '--consistency', '--output', '--help']),
    );
    expect(words('cluster', 'placement', '--k')).toEqual(['--key', '--key-hex']);
  });

  test('offers the values of an option, after a space and after =', () => {
    expect(words('get', '--consistency', 'LO')).toEqual(['LOCAL_ONE', 'LOCAL_QUORUM']);
    expect(words('get', '--consistency=q')).toEqual(['--consistency=QUORUM']);
    expect(words('-o', 'j')).toEqual(['json', 'jsonl']);
    expect(words('get', '--timeout', '')).toEqual([]);
  });

  test('offers the choices of an argument, or files if it is a file', () => {
    expect(words('completion', '')).toEqual(expect.arrayContaining(['bash', 'zsh', 'fish']));
    expect(completeWords(program, ['import', '']).offersFiles).toBe(true);
    expect(completeWords(program, ['import', '--rejects', '']).offersFiles).toBe(true);
    expect(completeWords(program, ['get', '']).offersFiles).toBe(false);
  });

  test('prints one word per line, with its description', () => {
    expect(formatCompletion({ words: [['a', 'first\nmore']], offersFiles: true })).toBe(
      'a\tfirst\n:files\n',
    );
  });
});
