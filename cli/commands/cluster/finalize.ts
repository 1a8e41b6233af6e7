import { KvError } from '../../../src/core/errors.js';
import { fetchClusterStatus, withNode, type NodeReport } from '../../admin/node-reports.js';
import { listArgument } from '../../options/settings.js';
import { printView } from '../../output/output.js';
import { KvCommand } from '../../options/kv-command.js';
import { requireKvError } from '../../output/failure.js';
import { ListOption } from '../../options/repetition.js';

/**
 * Defines `kvctl cluster finalize`, the irreversible last step of a rolling upgrade. One node
 * coordinates it, and returns the names of the features that it enabled.
 */
export function finalizeCommand(): KvCommand {
  return new KvCommand(
    'finalize',
    'enable the new data format after an upgrade; releases that cannot read it can no longer run',
  )
    .addOption(
      new ListOption(
        '--dead <nodes>',
        'skip these permanently lost members, for example n2',
        listArgument,
      ),
    )
    .details(
      `
All members must be serving with the new release. Requests are not interrupted. If the command
fails, it is safe to run it again. A new cluster finalizes automatically.`,
    )
    .run(async (settings, { dead = [] }: { readonly dead?: string[] }) => {
      const { nodes } = await fetchClusterStatus(settings);
      const finalizing = withNode(findNewestEndpoint(nodes), settings, (node) =>
        node.finalize(dead),
      );
      const finalized = await finalizing.catch((error: unknown) => {
        throw withFinalizeAdvice(requireKvError(error));
      });
      const sentence =
        finalized.length === 0
          ? 'The cluster is already finalized.'
          : 'The upgrade is finalized. Nodes can no longer be downgraded.';
      const lines = settings.output === 'raw' ? finalized : [sentence];
      await printView(settings.output, { finalized }, lines.map((line) => `${line}\n`).join(''));
    });
}

const UNKNOWN_OUTCOME_ADVICE =
  'Do not downgrade. Run `kvctl cluster finalize` again when all members are serving.';

/**
 * Replaces the advice of an error that may have taken effect, because the generic advice does not
 * warn that a downgrade may no longer be possible.
 */
export function withFinalizeAdvice(error: KvError): KvError {
  const { code, message, outcome } = error;
  // The outcome `none` means that the call certainly had no effect.
  return outcome === 'none'
    ? error
    : new KvError(code, message, { outcome, advice: UNKNOWN_OUTCOME_ADVICE });
}

/**
 * Returns the endpoint of the node that supports the most features. An older node would find
 * nothing to finalize.
 */
function findNewestEndpoint(nodes: readonly NodeReport[]): string {
  const [newest] = nodes.toSorted((a, b) => countFeatures(b) - countFeatures(a));
  return (newest as NodeReport).endpoint;
}

/** `knows` lists the features that the node's release supports. */
function countFeatures({ report }: NodeReport): number {
  return report?.upgrade.knows.length ?? 0;
}
