import { expect, test } from 'vitest';
import { testRules } from '../../features/observability/promtool.js';

// Evaluates the gateway's alert rules with promtool. In its notation, `1x20` is the value 1 and 20
// repetitions, and `0+40x20` starts at 0 and grows by 40 in each of 20 steps. The samples are a
// minute apart, and the clock starts at 0. `testRules` returns promtool's complaints, so an empty
// string means success.
const DAY_SECONDS = 86_400;
const UP = 'up{}';
const READY = 'quorate_gateway_ready{}';
const CONNECTED = 'quorate_gateway_identity_connected{identity="shop",}';
const EXPIRY = 'quorate_gateway_certificate_expiry_timestamp_seconds{}';
const TOKEN_FILES = 'quorate_gateway_unreadable_token_files{}';
const HTTPS_FILES = 'quorate_gateway_https_files_invalid{}';
const requests = (status: number, identity = 'shop'): string =>
  `quorate_gateway_requests_total{status="${status}",identity="${identity}",}`;

/** Values by series. Each series ends with `{}` or `,}`, so that more labels can be added. */
type Gateway = Record<string, string>;

const HEALTHY: Gateway = {
  [UP]: '1x20',
  [READY]: '1x20',
  [CONNECTED]: '1x20',
  [TOKEN_FILES]: '0x20',
  [HTTPS_FILES]: '0x20',
  [EXPIRY]: `${15 * DAY_SECONDS}x20`,
  [requests(200)]: '0+1000x20',
};
const UNREADY: Gateway = { [UP]: '1x20', [READY]: '0x20' };
const DOWN: Gateway = { [UP]: '0x20' };

const seriesOf = (namespace: string, gateways: readonly Gateway[]) =>
  gateways.flatMap((gateway, at) =>
    Object.entries(gateway).map(([series, values]) => ({
      series: series.replace(
        '}',
        `job="quorate-gateway",namespace="${namespace}",instance="g${at}"}`,
      ),
      values,
    })),
  );

const NODE = 'job="quorate",namespace="prod",instance="n1",node="n1"';
/** A healthy node, and a busy gateway in another namespace. Neither may affect the alerts. */
const UNRELATED_SERIES = [
  { series: `up{${NODE}}`, values: '1x20' },
  { series: `quorate_info{${NODE},cluster="shop"}`, values: '1x20' },
  { series: `quorate_state{${NODE},state="serving"}`, values: '1x20' },
  ...seriesOf('staging', [{ ...HEALTHY, [requests(200)]: '0+1000000x20' }]),
];

const twoGatewaysOneWith = (changes: Gateway): Gateway[] => [HEALTHY, { ...HEALTHY, ...changes }];

test.each<[string, string[], Gateway[]]>([
  ['the gateways are healthy', [], twoGatewaysOneWith({})],
  // Together, the two gateways serve 2,000 successful requests a minute.
  ['2% of the requests fail', ['Failing'], twoGatewaysOneWith({ [requests(503)]: '0+40x20' })],
  ['0.5% of the requests fail', [], twoGatewaysOneWith({ [requests(504)]: '0+10x20' })],
  [
    'requests failed for three minutes',
    [],
    twoGatewaysOneWith({ [requests(503)]: '0x14 300+300x2 900x2' }),
  ],
  ['clients make mistakes', [], twoGatewaysOneWith({ [requests(404)]: '0+900x20' })],
  // A health check has no identity.
  ['health checks fail', [], twoGatewaysOneWith({ [requests(503, '')]: '0+900x20' })],
  ['one gateway is down', [], [HEALTHY, DOWN]],
  ['one gateway is not ready', [], [HEALTHY, UNREADY]],
  ['no gateway is ready', ['Failing'], [UNREADY, DOWN]],
  ['all gateways are down', ['Failing'], [DOWN, DOWN]],
  [
    'an identity is revoked',
    ['Disconnected'],
    twoGatewaysOneWith({ [CONNECTED]: '0x20', [requests(502)]: '0+900x20' }),
  ],
  ['an identity has just lost its connection', [], twoGatewaysOneWith({ [CONNECTED]: '1x17 0x2' })],
  [
    'a file of tokens is unreadable',
    ['FileInvalid'],
    twoGatewaysOneWith({ [TOKEN_FILES]: '2x20' }),
  ],
  ['an HTTPS file is invalid', ['FileInvalid'], twoGatewaysOneWith({ [HTTPS_FILES]: '1x20' })],
  ['an HTTPS file is being replaced', [], twoGatewaysOneWith({ [HTTPS_FILES]: '0x18 1x1' })],
  [
    'a certificate has 13 days left',
    ['CertificateEnds'],
    twoGatewaysOneWith({ [EXPIRY]: `${13 * DAY_SECONDS}x20` }),
  ],
])('if %s, the only alerts are %j', async (_, names, gateways) => {
  const check = {
    expr: 'group by (alertname, namespace) (ALERTS{alertstate="firing"})',
    eval_time: '20m',
    exp_samples: names.map((name) => ({
      labels: `{alertname="QuorateGateway${name}",namespace="prod"}`,
      value: 1,
    })),
  };
  const input_series = [...UNRELATED_SERIES, ...seriesOf('prod', gateways)];
  expect(await testRules({ interval: '1m', input_series, promql_expr_test: [check] })).toBe('');
});
