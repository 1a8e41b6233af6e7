import { describePeer } from './peer-contract.js';
import { inSimulation } from './sim-stage.js';
import { overGrpc } from './wire-stage.js';

describePeer('a peer over gRPC', overGrpc);
describePeer('a simulated peer', inSimulation);
