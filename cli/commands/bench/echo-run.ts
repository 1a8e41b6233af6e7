import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import type { EchoClient } from '../../../src/wire/server/echo.js';
import { refusalError } from '../../output/failure.js';
import { Benchmark } from './benchmark.js';
import { runClosedLoop, type RunLimit } from './load.js';
import { computeRatePerSecond } from '../../output/format.js';

/**
 * The baseline for `kvctl bench --echo`. It measures how many unary calls per second a bare grpc-js
 * echo server handles in a separate process. No gRPC service on this machine that uses one call per
 * request can be faster.
 */
export class EchoRun extends Benchmark<'echo'> {
  private constructor(
    private readonly server: ChildProcess,
    private readonly exited: Promise<unknown>,
    private readonly client: EchoClient,
    private readonly bytes: Buffer,
    private readonly inFlight: number,
  ) {
    super();
  }

  /** Starts `kvctl echo-server`, which prints its endpoint, and connects to it. */
  static async start(bytes: number, inFlight: number): Promise<EchoRun> {
    const server = spawn(process.execPath, [process.argv[1] as string, 'echo-server'], {
      stdio: ['pipe', 'pipe', 'inherit'],
    });
    const exited = once(server, 'exit');
    const lines = createInterface({ input: server.stdout });
    // If the server exits first, this is its exit code or null instead of a line of text.
    const [endpoint] = (await Promise.race([once(lines, 'line'), exited])) as [unknown];
    if (typeof endpoint !== 'string')
      throw refusalError('ECHO_FAILED', 'the echo server did not start');
    const { openEchoClient } = await import('../../../src/wire/server/echo.js');
    const value = Buffer.alloc(bytes, /* fill */ 1);
    return new EchoRun(server, exited, openEchoClient(endpoint), value, inFlight);
  }

  async measure(limit: RunLimit): Promise<void> {
    const run = async (startedAtMs: number) => {
      await this.client.echo(this.bytes);
      this.measurements.latenciesOf('echo').record(performance.now() - startedAtMs);
    };
    this.measurements.durationMs += await runClosedLoop(run, this.inFlight, limit);
  }

  result() {
    const latency = this.measurements.latenciesOf('echo').summary();
    return {
      perSecond: computeRatePerSecond(latency.count, this.measurements.durationMs),
      latency,
    };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.client.close();
    // The server exits when its standard input closes, so it also exits if this process dies.
    this.server.stdin?.end();
    await this.exited;
  }
}
