// Runs the scenarios in golden/, and compares the nodes' messages with those recorded there.

import { testNarratives } from '../../support/golden.js';
import { ClusterRunner } from './narrative.js';

testNarratives('unit/maintenance/golden', () => new ClusterRunner());
