// `kvctl gateway` serves the SDK over HTTP. The server is in cli/gateway.

import { InvalidArgumentError, Option } from 'commander';
import { MAX_TTL_MS } from '../../../src/core/limits.js';
import { parseSetting } from '../../../src/node/settings.js';
import { KvCommand } from '../../options/kv-command.js';
import {
  countArgument,
  createDurationParser,
  listArgument,
  type Settings,
} from '../../options/settings.js';
import { usageError } from '../../output/failure.js';
import { DEFAULT_FLAGS, type GatewayFlags } from '../../gateway/flags.js';
import { ListOption } from '../../options/repetition.js';

const DEFAULT_PORT = 7100;
const DAY_MS = 86_400_000;

export function gatewayPortOption(): Option {
  return new Option('--port <port>', 'port to listen on, or 0 for any free port')
    .argParser(countArgument(0, 65_535))
    .default(DEFAULT_PORT);
}

export function gatewayInsecureOption(): Option {
  return new Option('--insecure', "let every process on this machine use the gateway's identity");
}

export function gatewayCommand(): KvCommand {
  return new KvCommand('gateway', 'serve the HTTP API until Ctrl-C or SIGTERM')
    .addOption(gatewayPortOption())
    .option('--host <address>', 'address to listen on (default: 127.0.0.1)')
    .addOption(
      new ListOption(
        '--allow-host <name>',
        'also accept this name in the Host header, as behind a proxy',
        hostNamesArgument,
      ),
    )
    .option('--tokens <folder>', 'require a token of an identity in this folder; see `kvctl token`')
    .option('--tls-cert <file>', "the gateway's HTTPS certificate, in PEM format")
    .option('--tls-key <file>', 'private key of that certificate')
    .option('--client-ca <file>', 'accept only clients with a certificate from this CA')
    .option('--behind-tls-proxy', 'accept tokens in plain HTTP, because a proxy provides HTTPS')
    .addOption(gatewayInsecureOption())
    .option(
      '--metrics-port <[host:]port>',
      'serve /metrics and the health checks here, without TLS; the host defaults to 127.0.0.1',
      (text) => parseSetting('metrics-port', text, '--metrics-port'),
    )
    .option(
      '--idle-timeout <duration>',
      'close a connection that is unused for this long (default: 75s)',
      createDurationParser(1_000, DAY_MS, 'a duration with a unit, from 1s to 1d'),
    )
    .option(
      '--idempotency-ttl <duration>',
      'how long the result of a request with an Idempotency-Key is kept (default: 24h)',
      createDurationParser(
        1_000,
        MAX_TTL_MS,
        `a duration with a unit, from 1s to ${MAX_TTL_MS / DAY_MS}d`,
      ),
    )
    .option(
      '--stop-delay <duration>',
      'after SIGTERM, report not ready but keep serving for this long (default: 0s)',
      createDurationParser(0, 600_000, 'a duration with a unit, from 0s to 10m'),
    )
    .details(
      `
Prints the gateway's URL once it is ready, and logs to stderr as JSON. /openapi.json describes the API.

Without --tokens, every client acts with the rights of --identity, so an identity requires
--client-ca or --insecure. A --host other than loopback requires --tls-cert and --tls-key, with
--tokens or --client-ca, or else --tokens with --behind-tls-proxy.

Example:
  kvctl gateway --port 7100
  curl -g -X PUT --data-binary Ada http://127.0.0.1:7100/v1/keys/user/1
  curl -g http://127.0.0.1:7100/v1/keys/user/1`,
    )
    .run((settings, flags: Partial<GatewayFlags> & { port: number }, command: KvCommand) => {
      const sourceOf = (name: string) => command.getOptionValueSourceWithGlobals(name);
      // With --tokens, each client's token selects an identity file (a TLS certificate and key) in
      // that folder. Without it, all clients share the command's own identity.
      if (flags.tokens === undefined) return runGateway(settings, flags);
      if (sourceOf('identity') === 'cli')
        throw usageError('--identity: cannot be combined with --tokens, which has the identities');
      // The default endpoint must not override the nodes that each identity file lists.
      const endpoints = sourceOf('endpoints') === 'default' ? [] : settings.endpoints;
      return runGateway({ ...settings, identity: undefined, endpoints }, flags);
    });
}

/**
 * Runs a gateway until it is interrupted. With `flags.tokens` and no endpoints, each identity
 * connects to the nodes that its own file lists. The server is imported on demand, so that other
 * commands start quickly.
 */
export async function runGateway(
  settings: Settings,
  flags: Partial<GatewayFlags> & { port: number },
): Promise<void> {
  const { serveGateway } = await import('../../gateway/serve-gateway.js');
  await serveGateway(settings, { ...DEFAULT_FLAGS, ...flags });
}

function hostNamesArgument(text: string): string[] {
  const names = listArgument(text.toLowerCase());
  if (names.every((name) => /^(?:[\w.-]+|\[[\da-f:.]+\])$/.test(name))) return names;
  throw new InvalidArgumentError('It must be a host name or an address, without a port.');
}
