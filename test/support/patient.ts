/** Options of the SDK with timeouts so long that they decide no test on a slow machine. */
export const PATIENT = { timeoutMs: 40_000, connectTimeoutMs: 40_000 };
