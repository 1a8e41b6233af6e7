// `kvctl gateway` serves the SDK over HTTP. See README.md for a tour of this folder.

import { Option } from 'commander';
import { KvCommand } from '../../options/kv-command.js';
import { countArgument, type Settings } from '../../options/settings.js';
import type { ListenFlags } from './security.js';

const DEFAULT_PORT = 7100;

export function gatewayPortOption(): Option {
  return new Option('--port <port>', 'port to listen on, or 0 for any free port')
    .argParser(countArgument(0, 65_535))
    .default(DEFAULT_PORT);
}

export function gatewayCommand(): KvCommand {
  return new KvCommand('gateway', 'serve the HTTP API until Ctrl-C or SIGTERM')
    .addOption(gatewayPortOption())
    .option('--host <address>', 'address to listen on (default: 127.0.0.1)')
    .option('--tls-cert <file>', "the gateway's HTTPS certificate, in PEM format")
    .option('--tls-key <file>', 'private key of that certificate')
    .option('--client-ca <file>', 'accept only clients with a certificate from this CA')
    .details(
      `
Prints the gateway's URL once it is ready. /openapi.json describes the API.

Every client acts with the rights of --identity. On loopback, that means every process on this
machine. Any other --host requires --tls-cert, --tls-key and --client-ca.

Example:
  kvctl gateway --port 7100
  curl -X PUT --data-binary Ada http://127.0.0.1:7100/v1/keys/user/1
  curl http://127.0.0.1:7100/v1/keys/user/1`,
    )
    .run(runGateway);
}

/** The server is imported on demand, so that other commands start quickly. */
export async function runGateway(settings: Settings, flags: ListenFlags): Promise<void> {
  const { serveGateway } = await import('./serve-gateway.js');
  await serveGateway(settings, flags);
}
