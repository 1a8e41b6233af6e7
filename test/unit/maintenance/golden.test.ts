import { testNarratives } from '../../support/golden.js';
import { ClusterStage } from './narrative.js';

testNarratives('unit/maintenance/golden', () => new ClusterStage());
