import { KvError } from '../core/errors.js';
import { checkLevelInternals } from '../io/level/level-internals.js';
import { checkGrpcInternals } from '../wire/server/grpc-internals.js';

const CHECKS: Record<string, () => void | Promise<void>> = {
  'classic-level': checkLevelInternals,
  '@grpc/grpc-js': checkGrpcInternals,
};

/**
 * Runs before a node starts. Rejects with INCOMPATIBLE if a library has changed internals that the
 * node relies on. The package pins these libraries, but an application can override their versions.
 */
export async function checkDependencies(): Promise<void> {
  for (const [library, check] of Object.entries(CHECKS)) {
    try {
      await check();
    } catch (cause) {
      const [reason] = (cause as Error).message.split('\n');
      const message = `The installed version of ${library} does not work with Quorate: ${reason}.`;
      const advice =
        'The node did not start, and has not touched its data. Remove any override or patch of that package, then reinstall Quorate.';
      throw new KvError('INCOMPATIBLE', message, { advice, cause });
    }
  }
}
