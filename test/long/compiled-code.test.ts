import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { expect, test } from 'vitest';
import { eventually, freePorts } from '../support/processes.js';

/**
 * V8 logs each collection and its reason, and its memory reducer would start after 100 ms, not 8 s.
 */
const TRACED = ['--trace-gc', '--trace-gc-verbose', '--gc-memory-reducer-start-delay-ms=100'];

test('the memory reducer of V8, which drops compiled code, does not run in a node', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'quorate-test-'));
  const started: ChildProcess[] = [];
  const serve = async (entry: string) => {
    const at = `127.0.0.1:${(await freePorts(1))[0]}`;
    const script = fileURLToPath(new URL(`../../cli/${entry}`, import.meta.url));
    const node = ['--node', 'n1', '--members', `n1=${at}`, '--data', join(folder, entry)];
    const child = spawn(process.execPath, [...TRACED, script, 'serve', ...node]);
    started.push(child);
    const seen = { output: '' };
    for (const stream of [child.stdout, child.stderr]) {
      stream.setEncoding('utf8').on('data', (text: string) => (seen.output += text));
    }
    await eventually(`${entry} serves`, () => seen.output.includes('serves cluster'));
    return seen;
  };
  try {
    const node = await serve('kvctl.js');
    const other = await serve('command-line.js');
    await eventually('one that does not ask for it is not', () =>
      other.output.includes('Memory reducer'),
    );
    await eventually('it collects otherwise', () => node.output.includes('Mark-Compact'));
    expect(node.output).not.toContain('Memory reducer');
  } finally {
    for (const child of started) {
      child.kill();
      if (child.exitCode === null && child.signalCode === null) await once(child, 'exit');
    }
    rmSync(folder, { recursive: true, force: true });
  }
});
