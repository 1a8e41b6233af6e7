// The samples file has a JSON object on each line: the settings, the samples, and then the result.

import { appendFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';

export interface Settings {
  readonly machine: string;
  readonly minutes: number;
  readonly rate: number;
  readonly keys: number;
  readonly memoryMiB: number;
}

/** The figures from a node's status are undefined while it restarts. */
export interface NodeSample {
  /** The peak of its anonymous memory. */
  readonly memoryMiB: number;
  readonly diskMiB: number;
  readonly heapMiB: number | undefined;
  readonly keys: number | undefined;
  readonly tombstones: number | undefined;
  /** How many keys and tombstones its key index can hold. */
  readonly indexCapacity: number | undefined;
  readonly openFiles: number | undefined;
}

/** Covers the time since the previous sample. */
export interface Sample {
  readonly minute: number;
  /** The successful operations of the fixed-rate load, per second. */
  readonly rate: number;
  /** By kind of operation, including those that failed. */
  readonly p99Ms: Readonly<Record<string, number>>;
  readonly succeeded: Readonly<Record<string, number>>;
  readonly failed: number;
  /** The minutes at which restarts began. */
  readonly restarts: readonly number[];
  /** Of the whole machine. */
  readonly busyCores: number;
  readonly clientHeapMiB: number;
  readonly nodes: readonly NodeSample[];
}

export interface Run {
  readonly settings: Settings;
  readonly samples: readonly Sample[];
  /**
   * The first problem of each operation or check that had one. Undefined if the run has not ended.
   */
  readonly problems: readonly string[] | undefined;
}

interface Line {
  readonly settings?: Settings;
  readonly sample?: Sample;
  readonly problems?: readonly string[];
}

/** Throws if the file exists, because it may have taken hours to fill. */
export function createSamplesFile(path: string, settings: Settings): void {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, `${JSON.stringify({ settings })}\n`, { flag: 'wx' });
}

export function appendLine(path: string, line: Line): void {
  appendFileSync(path, `${JSON.stringify(line)}\n`);
}

export function readRun(path: string): Run {
  const texts = readFileSync(path, 'utf8').trim().split('\n');
  const lines = texts.map((text) => JSON.parse(text) as Line);
  const settings = lines[0]?.settings;
  const samples = lines.flatMap(({ sample }) => sample ?? []);
  if (settings === undefined || samples.length === 0) throw new Error(`${path} has no samples`);
  return { settings, samples, problems: lines.at(-1)?.problems };
}
