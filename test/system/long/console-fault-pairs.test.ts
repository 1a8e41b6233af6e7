// Every pair of the console's faults, on real nodes. It needs Chromium on the PATH.

import { listFaultPairs } from '../../features/console/fault-pairs.js';
import { testFaultPairs } from '../browser/fault-pair-suite.js';

testFaultPairs(listFaultPairs(/* isOrdered */ false));
