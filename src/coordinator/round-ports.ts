import type { LatencyEstimate } from '../core/load/latency.js';
import type { Random } from '../io/random.js';
import type { KeyTurns, TurnTaker } from './ballot-turns.js';
import type { ChosenRecords } from './chosen-records.js';
import type { Context } from './context.js';

/** What all operations that run rounds share. */
export interface RoundPorts<Taker extends TurnTaker> {
  readonly context: Context;
  readonly random: Random;
  readonly turns: KeyTurns<Taker>;
  readonly chosen: ChosenRecords;
  /** The time until a majority has promised. */
  readonly promising: LatencyEstimate;
}
