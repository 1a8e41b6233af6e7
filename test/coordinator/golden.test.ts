import { testNarratives } from '../support/golden.js';
import { ScriptedStage } from './narrative.js';
import { RoundsStage } from './rounds-narrative.js';

testNarratives('coordinator/golden', (name) =>
  name === 'linearizable.txt' ? new RoundsStage() : new ScriptedStage(),
);
