import type { NodePorts } from '../../src/maintenance/node-ports.js';

/** The observer of a node that measures and traces nothing. */
export const NO_OBSERVER: NodePorts['observer'] = {
  disk: {
    onWorkQueued: () => {},
    onCommitStarted: () => {},
    onLookupDone: () => {},
    onCommitEnded: () => {},
    timeRead: (reading) => reading,
  },
  wrapPeer: (peer) => peer,
};
