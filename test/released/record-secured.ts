import { join } from 'node:path';
import { kvctlOk } from '../support/kvctl.js';
import { freePorts } from '../support/ports.js';
import { NodeProcess } from '../support/process-cluster.js';
import { untilReady } from '../support/readiness.js';
import { tempFolder } from '../support/temp-folder.js';
import { kvctlOf } from './checkout.js';
import { archiveFolders } from './record-folders.js';

/**
 * Writes `secured.tar.gz`: the folder of a node with an identity, a role, a revocation and a
 * changed member list. The node is alone, because it would look for others at their recorded
 * addresses.
 */
export async function recordSecured(checkout: string, target: string): Promise<void> {
  const cwd = tempFolder();
  const endpoint = `127.0.0.1:${(await freePorts(1))[0]}`;
  const flags = ['--identity', join(cwd, 'test/n1.pem'), '--data', join(cwd, 'n1')];
  const node = new NodeProcess('n1', endpoint, flags, kvctlOf(checkout));
  const options = { program: node.program, cwd };
  try {
    // OpenSSL goes by the clock of the machine, which is years ahead of the recording.
    await kvctlOk(`cert init test --members n1=${endpoint} --valid-for 3650d`, options);
    node.launch();
    node.clientIdentity = join(cwd, 'test/admin.pem');
    await untilReady([node]);
    for (const line of [
      'put orders/1 kept',
      'cluster zone n1 moved',
      'role set orders --read orders/',
      'revoke thief',
    ]) {
      await kvctlOk(`${line} --identity test/admin.pem --endpoints ${endpoint}`, options);
    }
    await node.stop();
    archiveFolders(cwd, ['n1'], join(target, 'secured.tar.gz'));
  } finally {
    await node.stop('SIGKILL');
  }
}
