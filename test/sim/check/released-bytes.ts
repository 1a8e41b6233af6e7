import type { World } from '../world/world.js';
import type { Violation } from './evidence.js';

/** Longer than any call lasts, and than a message takes that was sent before the healing. */
const RELEASE_WITHIN_MS = 60_000;
const POLL_MS = 7;

/**
 * Law `bytes-released`, once the clients have stopped. Background work goes on, so each budget must
 * be exactly empty at some moment. The channels stay open, because closing one would hide its leak.
 */
export async function checkBytesReleased({ kernel, nodes }: World): Promise<Violation[]> {
  let charged = nodes.flatMap((node) =>
    Object.entries(node.server?.budgets ?? {}).map(([name, budget]) => ({
      id: node.id,
      process: node.process,
      name,
      budget,
    })),
  );
  const endMs = kernel.nowMs + RELEASE_WITHIN_MS;
  while (charged.length > 0 && kernel.nowMs < endMs) {
    await kernel.sleep(POLL_MS);
    charged = charged.filter(
      ({ process, budget }) =>
        process?.alive === true && (budget.workBytes !== 0 || budget.bufferBytes !== 0),
    );
  }
  return charged.map(({ id, name, budget }) => ({
    law: 'bytes-released',
    key: '',
    problem: `the ${name} of ${id} keeps ${budget.workBytes} work bytes and ${budget.bufferBytes} buffer bytes`,
    entries: [],
  }));
}
