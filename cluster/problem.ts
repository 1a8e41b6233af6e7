/**
 * An error of the local cluster script that the user can fix. Its message says what happened and
 * what to do, and is printed without a stack trace.
 */
export class Problem extends Error {
  override readonly name = 'Problem';

  /** Exit codes as in kvctl: 1 error, 2 wrong usage, 5 a node that is needed is not running. */
  constructor(
    message: string,
    readonly exitCode: 1 | 2 | 5 = 1,
  ) {
    super(message);
  }
}
