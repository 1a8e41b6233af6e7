/**
 * An error of the local cluster script that the user can fix. Its message says what happened and
 * what to do, and is printed without a stack trace.
 */
export class Problem extends Error {
  override readonly name = 'Problem';

  /**
   * The exit code is one of kvctl's: `EXIT.error` (1), `EXIT.usage` (2), or `EXIT.unavailable` (5)
   * if a node that is needed is not running.
   */
  constructor(
    message: string,
    readonly exitCode: 1 | 2 | 5 = 1,
  ) {
    super(message);
  }
}
