// The logging interface of a node. `kvctl serve` supplies a pino logger, and an application that
// embeds a node can supply its own.

import type { EventName } from '../event-names.js';

/** The structured fields of a log line. */
export interface LogFields {
  readonly event?: EventName;
  /** The id of the other node, if the line is about one. */
  readonly peer?: string;
  /** The trace id, if the line is about a traced request. */
  readonly trace_id?: string;
  /**
   * How many occurrences the line summarizes, or how many similar lines were suppressed before it.
   */
  readonly times?: number;
  readonly [name: string]: unknown;
}

/**
 * A node's log, for its operator. Each event is one line, with a message and machine-readable
 * fields. A pino logger satisfies this interface.
 */
export interface Log {
  debug(fields: object, message: string): void;
  info(fields: LogFields, message: string): void;
  warn(fields: LogFields, message: string): void;
  error(fields: LogFields, message: string): void;
  /** Like `info`, but written at every log level. If it is missing, audit events go to `info`. */
  always?(fields: LogFields, message: string): void;
}

export const silentLog: Log = {
  debug: () => {},
  info: () => {},
  warn: () => {},
  error: () => {},
};
