import { testNarratives } from '../../support/golden.js';
import { ClusterRunner } from './narrative.js';

testNarratives('unit/maintenance/golden', () => new ClusterRunner());
