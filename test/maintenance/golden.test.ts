import { testNarratives } from '../support/golden.js';
import { ClusterStage } from './narrative.js';

testNarratives('maintenance/golden', () => new ClusterStage());
