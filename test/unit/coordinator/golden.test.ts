import { testNarratives } from '../../support/golden.js';
import { ScriptedStage } from './narrative.js';
import { RoundsStage } from './rounds-narrative.js';

testNarratives('unit/coordinator/golden', (name) =>
  name === 'linearizable.txt' ? new RoundsStage() : new ScriptedStage(),
);
