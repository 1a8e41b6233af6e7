// Runs the same tests on both implementations of a peer, so that the simulation behaves as gRPC
// does.

import { describePeer } from './peer-contract.js';
import { inSimulation } from './sim-fixture.js';
import { overGrpc } from './grpc-fixture.js';

describePeer('a peer over gRPC', overGrpc);
describePeer('a simulated peer', inSimulation);
