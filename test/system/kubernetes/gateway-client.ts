import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { built } from '../../support/paths.js';
import type { Host } from '../hosts/host.js';
import type { Program } from '../hosts/program.js';
import type { LoadState } from './gateway-load-main.js';
import type { Operator } from './operator.js';

const LOAD_MAIN = built('test/system/kubernetes/gateway-load-main.js');
const PRINT_STATUS = `
  const [, url, token] = process.argv;
  fetch(url, { headers: { authorization: 'Bearer ' + token } }).then(({ status }) => console.log(String(status)));`;

/**
 * A client of the gateways' Service, with a token and the certificate from the operator's folder.
 */
export class GatewayClient {
  constructor(
    private readonly host: Host,
    private readonly operator: Operator,
    private readonly tokenFile: string,
  ) {}

  async statusOf(path: string): Promise<number> {
    return Number(await this.#start(['--eval', PRINT_STATUS], path).result());
  }

  startPosting(path: string): GatewayLoad {
    return new GatewayLoad(this.#start([LOAD_MAIN], path));
  }

  #start(script: readonly string[], path: string): Program {
    const { folder, namespace } = this.operator;
    const url = `https://quorate-gateway.${namespace}.svc:7100${path}`;
    const token = readFileSync(join(folder, this.tokenFile), 'utf8').trim();
    return this.host.start([process.execPath, ...script, url, token], {
      NODE_EXTRA_CA_CERTS: join(folder, 'gateway.crt'),
    });
  }
}

class GatewayLoad {
  constructor(private readonly program: Program) {}

  async state(): Promise<LoadState> {
    this.program.stdout = '';
    this.program.write('\n');
    return JSON.parse((await this.program.says(']}\n')).stdout) as LoadState;
  }

  /** Returns the state after the last request has ended. */
  async stop(): Promise<LoadState> {
    this.program.stdout = '';
    return JSON.parse(await this.program.result()) as LoadState;
  }
}
