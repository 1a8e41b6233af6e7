// Errors as a client without the SDK sees them, on one real node. Such a client makes its own
// request ids, which are versions.
import { randomBytes } from 'node:crypto';
import { Client, credentials, status, type ServiceError } from '@grpc/grpc-js';
import { loadSync, type ServiceDefinition } from '@grpc/proto-loader';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { InProcessCluster } from '../../support/in-process-cluster.js';

const describeError = ({ code, details, metadata }: ServiceError) => ({
  status: status[code],
  details,
  ...metadata.getMap(),
});

describe('a plain gRPC client', () => {
  const schema = loadSync('proto/quorate.proto', { longs: Number, enums: String });
  const writer = randomBytes(8);
  let logical = 0;
  const nextId = () => ({ wallMs: Date.now(), logical: logical++, writer });
  let cluster: InProcessCluster;
  let client: Client;

  beforeAll(async () => {
    cluster = await InProcessCluster.start(1, { flags: { replication: 1 } });
    client = new Client(cluster.node().endpoint, credentials.createInsecure());
  });
  afterAll(async () => {
    client.close();
    await cluster[Symbol.asyncDispose]();
  });

  /** Returns the response, or the status, message and trailers of the error. */
  function call(name: string, request: object, service = 'Kv'): Promise<unknown> {
    const method = (schema[`quorate.v1.${service}`] as ServiceDefinition)[name];
    if (method === undefined) throw new Error(`no method ${name}`);
    const { path, requestSerialize, responseDeserialize } = method;
    return new Promise((resolve) => {
      client.makeUnaryRequest(
        path,
        requestSerialize,
        responseDeserialize,
        request,
        (error, response) => resolve(error ? describeError(error) : response),
      );
    });
  }

  test('gets ABORTED for an aborted commit, and succeeds by following the message', async () => {
    const items = ['a', 'b'].map((key) => ({ key: Buffer.from(key), put: Buffer.from('1') }));
    const requestId = nextId();
    // An outcome query aborts the id, just as a conflicting transaction does.
    await call('Outcome', { key: Buffer.from('a'), requestId, ofCommit: true });
    expect(await call('Commit', { items, requestId })).toMatchObject({
      status: 'ABORTED',
      details: expect.stringContaining('retry it with a new request_id') as string,
      'quorate-code': 'REFUSED',
      'quorate-outcome': 'none',
      'quorate-retryable': 'false',
    });
    expect(await call('Commit', { items, requestId: nextId() })).toMatchObject({ committed: true });
  });

  test('gets ABORTED for an aborted put, and succeeds by following the message', async () => {
    const put = { key: Buffer.from('c'), value: Buffer.from('1'), consistency: 'LINEARIZABLE' };
    // An outcome query for an id that has not arrived yet aborts that id.
    const version = nextId();
    await call('Outcome', { key: put.key, requestId: version });
    expect(await call('Put', { ...put, version })).toMatchObject({
      status: 'ABORTED',
      details: expect.stringContaining('retry it with a new version') as string,
      'quorate-code': 'REFUSED',
    });
    expect(await call('Put', { ...put, version: nextId() })).toHaveProperty('version');
  });

  test('gets PERMISSION_DENIED for fault injection that the node does not allow', async () => {
    expect(await call('SetFaults', {}, 'Admin')).toMatchObject({
      status: 'PERMISSION_DENIED',
      'quorate-code': 'REFUSED',
    });
  });
});
