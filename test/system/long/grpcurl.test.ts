import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { ProcessCluster } from '../../support/process-cluster.js';

const withoutComments = (said: string) => said.replaceAll(/\/\/.*/g, '').replaceAll(/\s+/g, ' ');

describe('grpcurl', () => {
  let cluster: ProcessCluster;
  beforeAll(async () => void (cluster = await ProcessCluster.start(1, ['--replication', '1'])));
  afterAll(() => cluster[Symbol.asyncDispose]());

  async function run(line: string): Promise<string> {
    const command = line.replaceAll('127.0.0.1:7101', cluster.node('n1').endpoint);
    return (await promisify(execFile)('sh', ['-c', command])).stdout;
  }

  test('runs the commands of proto/README.md', async () => {
    // A node updates its health twice a second.
    await eventually('the node is healthy', async () =>
      (await run('grpcurl -plaintext 127.0.0.1:7101 grpc.health.v1.Health/Check')).includes(
        '"SERVING"',
      ),
    );
    const answers: unknown[] = [];
    for (const [line] of readFileSync('proto/README.md', 'utf8').matchAll(/^grpcurl .*/gm)) {
      answers.push(JSON.parse(await run(line)));
    }
    const [{ version }] = answers as [{ version: unknown }];
    expect(version).toBeDefined();
    // The page puts "Ada" (QWRh in base64), gets it, and checks the node's health.
    expect(answers).toMatchObject([{}, { value: 'QWRh', version }, { status: 'SERVING' }]);
  });

  test('gets the same definitions by reflection as from the proto file', async () => {
    const text = readFileSync('proto/quorate.proto', 'utf8');
    for (const [, name] of text.matchAll(/^(?:service|enum|message) (\w+)/gm)) {
      const [byReflection, fromFile] = await Promise.all(
        ['-plaintext 127.0.0.1:7101', '-import-path proto -proto quorate.proto'].map((source) =>
          run(`grpcurl ${source} describe quorate.v1.${name}`).then(withoutComments),
        ),
      );
      expect(byReflection).toBe(fromFile);
    }
  });
});
