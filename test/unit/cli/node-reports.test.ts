// `queryMostComplete` asks all endpoints, and returns the response that lacks the least.
// `findBestConnectedEndpoint` and `fetchClusterStatus` also ask several nodes. `node` is a fake n1
// that responds normally.

import { EventEmitter, once } from 'node:events';
import { createServer, type AddressInfo, type Server } from 'node:net';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import {
  queryMostComplete,
  findBestConnectedEndpoint,
  fetchClusterStatus,
  withNode,
} from '../../../cli/admin/node-reports.js';
import type { Settings } from '../../../cli/options/settings.js';
import { startFakeNode, type FakeNode } from '../../support/fake-node.js';

/** Longer than a test may take, so a test that waits for this timeout fails. */
const FOR_EVER_MS = 600_000;
/** Enough to connect on a busy machine. A timeout before that has another message. */
const AFTER_CONNECTING_MS = 3_000;

let node: FakeNode;
/** Accepts connections and never answers, like a stopped process. */
let stopped: Server;
let stoppedAt: string;

beforeAll(async () => {
  node = await startFakeNode();
  stopped = createServer();
  await new Promise<void>((resolve) => stopped.listen(0, '127.0.0.1', resolve));
  stoppedAt = `127.0.0.1:${(stopped.address() as AddressInfo).port}`;
});

afterAll(async () => {
  await node.server.close(1_000);
  stopped.close();
});

function settings(endpoints: readonly string[], statusTimeoutMs = FOR_EVER_MS): Settings {
  const timeoutMs = FOR_EVER_MS;
  const nothing = { consistency: undefined, output: undefined, zone: undefined };
  return { endpoints, timeoutMs, statusTimeoutMs, ...nothing };
}

describe.concurrent('a node that accepts connections and never answers', () => {
  test('causes no delay once another node has answered, even incompletely', async () => {
    const at = settings([stoppedAt, node.endpoint]);
    // The last argument counts what a response lacks, so every response is incomplete here.
    expect(
      await queryMostComplete(
        at,
        (one) => one.describe(),
        () => 1,
      ),
    ).toMatchObject({ nodeId: 'n1' });
    expect(await findBestConnectedEndpoint(at)).toBe(node.endpoint);
  });

  test('is reported with a clear reason, after the timeout for status requests', async () => {
    const failure = await withNode(stoppedAt, { timeoutMs: AFTER_CONNECTING_MS }, (one) =>
      one.status(),
    ).catch((error: unknown) => error);
    expect(failure).toMatchObject({ code: 'TIMED_OUT' });
    expect((failure as Error).message).toMatch(/^127\.0\.0\.1:\d+: no answer within [\d.]+ s$/);
    const { nodes } = await fetchClusterStatus(
      settings([stoppedAt, node.endpoint], /* statusTimeoutMs */ 100),
    );
    expect(nodes.map(({ report }) => report)).toContain(undefined);
  });

  test('gets one line of the error for each time that it is listed, if no endpoint responds', async () => {
    const at = {
      ...settings([stoppedAt, stoppedAt], AFTER_CONNECTING_MS),
      timeoutMs: AFTER_CONNECTING_MS,
    };
    await expect(findBestConnectedEndpoint(at)).rejects.toThrow(
      /^no endpoint answered(?:\n {2}127\.0\.0\.1:\d+: no answer within [\d.]+ s){2}$/,
    );
  });
});

describe('among the responses of several nodes,', () => {
  test('the most complete one is used, whatever their order', async () => {
    const second = await startFakeNode();
    const answers = new EventEmitter();
    const secondHasAnswered = once(answers, second.endpoint);
    try {
      const best = await queryMostComplete(
        settings([node.endpoint, second.endpoint]),
        async ({ endpoint }) => {
          answers.emit(endpoint);
          if (endpoint !== second.endpoint) await secondHasAnswered;
          return endpoint;
        },
        // The number of missing items: the second node's response is the more complete one.
        (endpoint) => (endpoint === second.endpoint ? 1 : 2),
      );
      expect(best).toBe(second.endpoint);
    } finally {
      await second.server.close(1_000);
    }
  });
});
