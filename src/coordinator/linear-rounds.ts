import type { Outcome } from '../core/errors.js';
import { decodeExpectation } from '../core/paxos/expectation.js';
import type { Change, NextValue } from '../core/paxos/linear-decision.js';
import { LatencyEstimate } from '../core/load/latency.js';
import { decodeRecord, versionOf, type RecordFields } from '../core/records/record.js';
import { readVersion, ZERO_VERSION, type Version } from '../core/records/version.js';
import type { Random } from '../io/random.js';
import { ChosenRecords } from './chosen-records.js';
import type { Context, Rounds } from './context.js';
import type { Level } from './validation.js';
import { KeyTurns } from './ballot-turns.js';
import { LinearOperation } from './linear-operation.js';
import { NOT_PREEMPTED, type LinearTerms } from './linear-terms.js';
import type { Operation } from './request.js';
import type { RoundPorts } from './round-ports.js';
import type { Route } from './routes.js';

/** Starts the requests of one coordinator that need CASPaxos rounds. */
export class LinearRounds implements Rounds {
  readonly #ports: RoundPorts<LinearOperation>;

  constructor(context: Context, random: Random) {
    this.#ports = {
      context,
      random,
      turns: new KeyTurns(),
      chosen: new ChosenRecords(),
      promising: new LatencyEstimate(),
    };
  }

  read(operation: Operation, keyHash: number, route: Route, level: Level): void {
    const read = { kind: 'read' } as const;
    this.#run(operation, keyHash, route, level, ZERO_VERSION, read);
  }

  write(
    operation: Operation,
    keyHash: number,
    route: Route,
    level: Level,
    outcome: Outcome,
    above?: Uint8Array,
  ): void {
    const next = nextOf(decodeRecord(operation.record) as RecordFields);
    const id = versionOf(operation.record);
    this.#run(operation, keyHash, route, level, id, { kind: 'plain', next }, outcome, above);
  }

  /** Carries out a valid LINEARIZABLE put, or a question for the outcome of one. */
  carryOut(operation: Operation, keyHash: number, route: Route, level: Level): void {
    if (operation.kind === 'outcome') {
      const id = readVersion(operation.options.minVersion, 0);
      this.#run(operation, keyHash, route, level, id, { kind: 'outcome' });
      return;
    }
    this.#run(operation, keyHash, route, level, versionOf(operation.record), changeOf(operation));
  }

  #run(
    operation: Operation,
    keyHash: number,
    route: Route,
    level: Level,
    id: Version,
    change: Change,
    outcome: Outcome = 'none',
    above = NOT_PREEMPTED,
  ): void {
    this.start({ operation, keyHash, route, level, id, change, outcome, above });
  }

  start(terms: LinearTerms): void {
    new LinearOperation(this.#ports, terms).start();
  }
}

function changeOf({ record, options }: Operation): Change {
  const { add, expect: expected } = options;
  if (add !== 0) return { kind: 'add', delta: add };
  const next = nextOf(decodeRecord(record) as RecordFields);
  const expect = decodeExpectation(expected);
  return { kind: 'write', next, ...(expect === undefined ? {} : { expect }) };
}

function nextOf({ tombstone, value, expiresAtMs }: RecordFields): NextValue {
  return { value: tombstone ? undefined : value, expiresAtMs };
}
