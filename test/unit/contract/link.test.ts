// Runs the same tests on both implementations of a link, so that the simulation behaves as gRPC
// does.

import { describeLink } from './link-contract.js';
import { inSimulation } from './sim-fixture.js';
import { overGrpc } from './grpc-fixture.js';

describeLink('a link over gRPC', overGrpc);
describeLink('a simulated link', inSimulation);
