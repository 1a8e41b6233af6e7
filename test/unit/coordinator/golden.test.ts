// Runs the scenarios in golden/, and compares the coordinator's messages with those recorded there.
//
// Each scenario is a text file with commands and their expected output. `RoundsRunner` executes the
// commands on real replicas, and `ScriptedRunner` on replicas whose responses the file dictates.

import { testNarratives } from '../../support/golden.js';
import { ScriptedRunner } from './narrative.js';
import { RoundsRunner } from './rounds-narrative.js';

testNarratives('unit/coordinator/golden', (name) =>
  name === 'linearizable.txt' ? new RoundsRunner() : new ScriptedRunner(),
);
