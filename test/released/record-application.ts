import { join } from 'node:path';
import type * as Sdk from 'quorate';
import { eventually } from '../support/eventually.js';
import { kvctlOk } from '../support/kvctl.js';
import { freePorts } from '../support/ports.js';
import { NodeProcess } from '../support/process-cluster.js';
import { untilReady } from '../support/readiness.js';
import { tempFolder } from '../support/temp-folder.js';
import { kvctlOf } from './checkout.js';
import { archiveFolders } from './record-folders.js';
import { loadModule } from './releases.js';

type Kv = Sdk.Kv<string>;

const HOUR_MS = 3_600_000;
const YEARS_MS = 3_650 * 24 * HOUR_MS;
/** A test waits this long for the work of the process that has gone. */
const LEASE_MS = 1_000;
const QUIET = { onError() {} };

/**
 * Writes `application.tar.gz`: the folder of a node with an application's unfinished work (`n1`), a
 * backup of it (`backup`), and the identity files of its cluster (`test`). It uses only the
 * release's own SDK and kvctl, so it works for every release from 0.2.0 on.
 */
export async function recordApplication(checkout: string, target: string): Promise<void> {
  const sdk = await loadModule<typeof Sdk>(checkout, 'src/index.js');
  const cwd = tempFolder();
  const endpoint = `127.0.0.1:${(await freePorts(1))[0]}`;
  const flags = ['--identity', join(cwd, 'test/n1.pem'), '--data', join(cwd, 'n1')];
  const node = new NodeProcess('n1', endpoint, flags, kvctlOf(checkout));
  const options = { program: node.program, cwd };
  try {
    await kvctlOk(`cert init test --members n1=${endpoint} --valid-for 3650d`, options);
    node.launch();
    node.clientIdentity = join(cwd, 'test/admin.pem');
    await untilReady([node]);
    await using kv = await sdk.connect({ identity: join(cwd, 'test/admin.pem') });
    await fillQueue(kv);
    await runSagas(kv);
    await consumeStream(kv);
    await kvctlOk('backup backup --identity test/admin.pem', options);
    // The node stops first, so the SDK cannot hand back the job and the run that it holds.
    await node.stop();
    archiveFolders(cwd, ['n1', 'backup', 'test'], join(target, 'application.tar.gz'));
  } finally {
    await node.stop('SIGKILL');
  }
}

function untilAborted(signal: AbortSignal): Promise<never> {
  return new Promise((_, reject) => signal.addEventListener('abort', () => reject(signal.reason)));
}

/** Leaves one job in each state. Its data names the state. */
async function fillQueue(kv: Kv): Promise<void> {
  const queue = kv.queue<string>('mail');
  for (const [data, retries] of [
    ['dead', 0],
    ['retried', 3],
  ] as const) {
    await queue.add(data);
    let hasFailed = false;
    const fail = (): never => {
      hasFailed = true;
      throw new Error('rejected');
    };
    const worker = queue.work(fail, { ...QUIET, retries, backoffMs: HOUR_MS });
    await eventually(`the job is ${data}`, () => hasFailed);
    await worker.stop();
  }
  await queue.add('running');
  queue.work((_data, { signal }) => untilAborted(signal), { ...QUIET, leaseMs: LEASE_MS });
  await eventually('the job runs', async () => (await queue.stats()).running === 1);
  await queue.add('waiting');
  await queue.add('due', { delayMs: HOUR_MS });
  await queue.add('delayed', { delayMs: YEARS_MS });
}

/** The run `finished` completes both steps. The run `half` remains in its second step. */
async function runSagas(kv: Kv): Promise<void> {
  let isPaying = false;
  const saga = kv.saga<string>(
    'order',
    [
      {
        name: 'reserve',
        run({ input, tx }) {
          tx.put(`seat/${input}`, 'reserved');
          return `seat of ${input}`;
        },
      },
      {
        name: 'pay',
        run({ input, signal }) {
          isPaying = input === 'Grace';
          return isPaying ? untilAborted(signal) : 'paid';
        },
      },
    ],
    { ...QUIET, leaseMs: LEASE_MS, keepMs: YEARS_MS },
  );
  await saga.run('finished', 'Ada');
  saga.run('half', 'Grace').catch(() => {});
  await eventually('the second step runs', () => isPaying);
}

/** The consumer, which exists from 0.8.0 on, has applied `a` and `b`, but not `c`. */
async function consumeStream(kv: Kv): Promise<void> {
  const stream = kv.stream<string>('cart');
  await stream.append(['a', 'b']);
  if (typeof stream.consume === 'function') {
    const consumer = stream.consume('contents', {
      apply: async ({ event }, tx) =>
        tx.put('contents', `${(await tx.get('contents')) ?? ''}${event}`),
    });
    await eventually('both are applied', async () => (await kv.get('contents')) === 'ab');
    await consumer.stop();
  }
  await stream.append(['c']);
}
