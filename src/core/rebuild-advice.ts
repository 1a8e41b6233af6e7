// Advice for operators, used in error and log messages, on recovering a node whose data folder is
// unusable. A rebuild copies all of the node's data back from the other replicas.

/**
 * Formats the condition under which a node's data folder may be discarded. The node may hold the
 * last copy of some keys, and cannot always tell. If every key has a quorum without it, the others
 * can rebuild it.
 */
function formatRebuildCondition(nodeId: string): string {
  return `only if \`kvctl cluster ok-to-stop ${nodeId}\` succeeds`;
}

/**
 * Formats the advice for a node whose store cannot be used. The text continues the caller's
 * sentence.
 */
export function formatRebuildAdvice(nodeId: string): string {
  return `${formatRebuildCondition(nodeId)}, restart ${nodeId} with an empty data folder and --seeds: the other replicas rebuild it. Keep the old files, on another disk if necessary, until it serves again: they may be the only copy`;
}

/**
 * Formats the advice for a running node whose folder was removed. The node can still read its open
 * files.
 */
export function formatMissingFolderAdvice(nodeId: string): string {
  return `Put the folder back. If you cannot, restart ${nodeId} to rebuild it from the others, but ${formatRebuildCondition(nodeId)}. Otherwise first save the keys with \`kvctl export FILE\`: a restart loses what only ${nodeId} can still read`;
}

/**
 * Advice for a node that was given up by a rescue, which is a forced membership change. It follows
 * a sentence about that node.
 */
export const REUSE_AFTER_RESCUE_ADVICE =
  'Its files may be the only copy of what the rescue lost. To use the node again, stop it, copy them elsewhere, empty its folder, and start it with --seeds';
