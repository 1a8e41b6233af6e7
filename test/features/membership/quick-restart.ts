import { readFileSync } from 'node:fs';
import { logFile, type LocalNodeSpec } from '../../../cluster/state/layout.js';
import { kill } from '../../../cluster/lifecycle.js';
import { findTakenPort, startNodeProcess } from '../../../cluster/node-process.js';
import { withClient } from '../../../cluster/node-view.js';
import { withNodeRecord, writeState } from '../../../cluster/state/state.js';
import { requireState, type ClusterContext } from '../../../cluster/state/context.js';
import { eventually } from '../../support/eventually.js';
import { built } from '../../support/paths.js';

const STANDBY = built('test/features/membership/standby.js');

/**
 * Returns a function that kills the node, starts it again, and resolves when it has met the others.
 *
 * On a busy machine, loading the code of a node can take as long as the timeout of a request, and
 * then requests at ALL must fail. So the next process loads it before the kill. It opens the data
 * folder only afterwards, as after any crash.
 */
export async function prepareRestart(
  at: ClusterContext,
  place: LocalNodeSpec,
): Promise<() => Promise<void>> {
  const { id } = place;
  const { child, identity } = startNodeProcess(requireState(at), place, at.stateFolder, STANDBY);
  await eventually(`the next process of ${id} is loaded`, () =>
    readFileSync(logFile(at.stateFolder, id), 'utf8').includes(`${identity.pid} stands by`),
  );
  return async () => {
    await kill(at, [id]);
    // The last threads of a killed process may still hold its port.
    await eventually(`the port of ${id} is free`, async () => !(await findTakenPort([place])));
    writeState(
      at.stateFolder,
      withNodeRecord(requireState(at), id, { process: identity, ended: null }),
    );
    child.kill('SIGUSR2');
    await eventually(`${id} is back`, () =>
      withClient(place, (client) => client.status()).then(
        ({ reason }) => !reason.includes('just started'),
        () => false,
      ),
    );
  };
}
