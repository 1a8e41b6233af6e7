// Runs the scenarios in golden/, and compares the coordinator's messages with those recorded there.

import { testNarratives } from '../../support/golden.js';
import { ScriptedRunner } from './narrative.js';
import { RoundsRunner } from './rounds-narrative.js';

testNarratives('unit/coordinator/golden', (name) =>
  name === 'linearizable.txt' ? new RoundsRunner() : new ScriptedRunner(),
);
