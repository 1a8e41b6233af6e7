import { onChangeStage } from './change-stage.js';
import { DEFAULT_TEMPO } from '../../../src/core/tempo.js';

const SECONDS = 10;

/** Counts the messages of a simulated cluster without clients, before and after its first change. */
export function measureTraffic(nodes: number): Promise<void> {
  const zones = Array.from({ length: nodes }, (_, at) => `z${at % 3}`);
  const { antiEntropyMs } = DEFAULT_TEMPO;
  return onChangeStage({ zones, spares: 0, antiEntropyMs }, async (stage) => {
    const { counts } = stage.world.network;
    const messagesOf = async (work: () => Promise<void>): Promise<number> => {
      const { delivered } = counts;
      await work();
      return (counts.delivered - delivered) / nodes;
    };
    const idle = async (name: string): Promise<void> => {
      await stage.sleep(SECONDS * 1_000);
      const each = (await messagesOf(() => stage.sleep(SECONDS * 1_000))) / SECONDS;
      console.log(
        `${nodes} simulated nodes, ${name}: ${each.toFixed(1)} messages a node and second`,
      );
    };
    await idle('never changed');
    const moved = await messagesOf(() =>
      stage.change({ kind: 'zone', id: 'n2', zone: 'z0', absent: [] }),
    );
    console.log(`one change: ${Math.round(moved)} messages a node`);
    await idle('after the change');
  });
}
