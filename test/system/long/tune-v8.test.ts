// Checks the effects of `tuneV8` in V8's own traces, mostly by comparing a tuned process with an
// untuned one.

import { execFile, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect, onTestFinished, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { startKvctl } from '../../support/kvctl.js';
import { built, builtUrl } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';

/** Starts a node through `entry`. Only `kvctl.js` tunes V8. */
async function serve(entry: 'kvctl.js' | 'command-line.js', v8Flags: readonly string[]) {
  const folder = tempFolder();
  const endpoint = `127.0.0.1:${(await freePorts(1))[0]}`;
  const program = built(`cli/${entry}`);
  const settings = ['--node', 'n1', '--members', `n1=${endpoint}`, '--data', join(folder, 'n1')];
  const { child } = startKvctl(['serve', ...settings], { program, nodeFlags: v8Flags });
  onTestFinished(async () => {
    await stop(child);
  });
  const node = { endpoint, output: '', stop: () => stop(child) };
  for (const stream of [child.stdout, child.stderr]) {
    stream.on('data', (text: string) => (node.output += text));
  }
  await eventually(`${entry} serves`, () => node.output.includes('serves cluster'));
  return node;
}

async function stop(child: ChildProcess): Promise<void> {
  if (child.kill()) await once(child, 'close');
}

/** Makes 100,000 gets and then as many puts in a process of their own, and returns its output. */
async function getsThenPuts(endpoint: string, v8Flags: readonly string[]): Promise<string> {
  const program = `
    import { connect } from '${builtUrl('src/index.js')}';
    const kv = await connect({ endpoints: ['${endpoint}'], timeoutMs: 60_000 });
    for (const call of [(key) => kv.get(key), (key) => kv.put(key, 'value')]) {
      let made = 0;
      const caller = async () => { while (made < 100_000) await call('key/' + made++); };
      await Promise.all(Array.from({ length: 1_000 }, caller));
    }
    await kv.close();`;
  const args = [...v8Flags, '--input-type=module', '--eval', program];
  return (await promisify(execFile)(process.execPath, args, { maxBuffer: 2 ** 26 })).stdout;
}

test('the memory reducer, which drops compiled code, does not run in a node', async ({ skip }) => {
  skip(
    !Reflect.get(process.config.variables, 'node_use_node_snapshot'),
    'without a startup snapshot, Node.js schedules one run before it loads any code',
  );
  // The reducer would start after 100 ms, not 8 s.
  const traced = ['--trace-gc', '--trace-gc-verbose', '--gc-memory-reducer-start-delay-ms=100'];
  const { stdout: known } = await promisify(execFile)(process.execPath, ['--v8-options']);
  if (known.includes('--trace-memory-reducer')) traced.push('--trace-memory-reducer');
  const node = await serve('kvctl.js', traced);
  const untuned = await serve('command-line.js', traced);
  await eventually('the reducer runs in the untuned node', () =>
    untuned.output.includes('Memory reducer'),
  );
  await eventually('the tuned node makes a full collection', () =>
    node.output.includes('Mark-Compact'),
  );
  expect(node.output).not.toContain('Memory reducer');
});

test('after a burst, V8 does not allocate the requests of a tuned node in the old generation', async () => {
  for (const entry of ['command-line.js', 'kvctl.js'] as const) {
    const node = await serve(entry, ['--trace-pretenuring-statistics']);
    await getsThenPuts(node.endpoint, []);
    await node.stop();
    // "=> tenure" is V8's decision to allocate in the old generation. The one collection that may
    // run before the tuning is not enough for such a decision.
    expect(node.output.includes('=> tenure'), entry).toBe(entry !== 'kvctl.js');
  }
});

test('with tuning, objects keep fast properties although full collections follow the first few of their class', async ({
  skip,
}) => {
  skip(Number.parseInt(process.versions.node) < 22, 'Node.js 20 lacks the flag');
  // V8 sizes a class by its first seven objects. If a full collection finds none of them alive,
  // later objects with over 12 private fields become hash tables. The program collects after the
  // sixth.
  const fields = Array.from({ length: 30 }, (_, at) => `#field${at} = 0;`).join(' ');
  for (const isTuned of [false, true]) {
    const program = `
      import { tuneV8 } from '${builtUrl('cli/process/tune-v8.js')}';
      if (${isTuned}) tuneV8();
      class Request { ${fields} }
      const isFast = () => %HasFastProperties(new Request());
      for (let made = 0; made < 6; made++) isFast();
      for (let collections = 0; collections < 3; collections++) gc();
      isFast();
      process.stdout.write(String(isFast()));`;
    const args = [
      '--allow-natives-syntax',
      '--expose-gc',
      '--input-type=module',
      '--eval',
      program,
    ];
    expect((await promisify(execFile)(process.execPath, args)).stdout).toBe(String(isTuned));
  }
});

test('V8 optimizes the SDK although a program switches from gets to puts', async () => {
  const { endpoint } = await serve('kvctl.js', []);
  const trace = await getsThenPuts(endpoint, ['--trace-opt']);
  expect(trace).toMatch(/completed optimizing .*ClientOperation/);
  // V8 aborts an attempt if an object's layout changes meanwhile, so a few aborts are normal.
  expect(trace.match(/aborted optimizing .*ClientOperation/g)?.length ?? 0).toBeLessThan(5);
});
