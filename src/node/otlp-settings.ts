// Builds the settings for exporting a node's trace spans over OTLP/HTTP, from the standard `OTEL_*`
// environment variables and the `otlp-endpoint` setting.

import { readFileSync } from 'node:fs';
import { validateHeaderName, validateHeaderValue } from 'node:http';
import type { Log } from '../io/ports/log.js';
import type { OtlpSettings } from '../observe/otlp.js';

/** The longest delay that Node.js timers support. */
const MAX_TIMER_MS = 2 ** 31 - 1;

export interface OtlpSources {
  readonly node: string;
  readonly cluster: string;
  /** The `otlp-endpoint` setting, which overrides the endpoints in `environment`. */
  readonly otlpEndpoint?: string | undefined;
  /** Where OpenTelemetry's variables are read. */
  readonly environment?: Readonly<Record<string, string | undefined>> | undefined;
}

/** A description of the valid values, for warnings, and a function that throws on invalid text. */
type Parser<T> = readonly [rule: string, parse: (text: string) => T];

/**
 * Returns the exporter's settings, or undefined if no spans are to be exported. As the
 * OpenTelemetry specification requires, an invalid value causes a warning and is treated as unset.
 * Warnings never quote a value.
 */
export function readOtlpSettings(sources: OtlpSources, log: Log): OtlpSettings | undefined {
  const { node, cluster, otlpEndpoint, environment = {} } = sources;
  const warn = (text: string): void => log.warn({ event: 'spans.setting' }, text);
  const read = <T>(name: string, [rule, parse]: Parser<T>): T | undefined => {
    const text = environment[`OTEL_${name}`]?.trim();
    try {
      if (text) return parse(text);
    } catch {
      warn(`OTEL_${name} is ignored: it must be ${rule}`);
    }
    return undefined;
  };
  const readExporterOption = <T>(name: string, parse: Parser<T>): T | undefined =>
    read(`EXPORTER_OTLP_TRACES_${name}`, parse) ?? read(`EXPORTER_OTLP_${name}`, parse);

  const exporter = read('TRACES_EXPORTER', EXPORTER);
  if (read('SDK_DISABLED', oneOf('true', 'false')) === 'true' || exporter === 'none')
    return undefined;
  // Without any endpoint, use the default one only if OTEL_TRACES_EXPORTER is 'otlp'.
  const url = otlpEndpoint
    ? toTracesUrl(new URL(otlpEndpoint), /(?:\/v1\/traces)?\/?$/)
    : (read('EXPORTER_OTLP_TRACES_ENDPOINT', HTTP_URL) ??
      read('EXPORTER_OTLP_ENDPOINT', [HTTP_URL[0], (text) => toTracesUrl(HTTP_URL[1](text))]) ??
      (exporter && new URL('http://localhost:4318/v1/traces')));
  if (url === undefined) return undefined;
  const protocol = readExporterOption('PROTOCOL', oneOf('http/json', 'http/protobuf', 'grpc'));
  // With gRPC, the endpoint from the environment is unusable. The `otlp-endpoint` setting always
  // names an HTTP endpoint.
  if (protocol === 'grpc' && !otlpEndpoint) {
    warn('no spans are exported: the OTLP protocol must be http/protobuf or http/json, not grpc');
    return undefined;
  }
  const sampler = read('TRACES_SAMPLER', SAMPLER);
  const ratio = sampler === 'traceidratio' ? read('TRACES_SAMPLER_ARG', FRACTION) : undefined;
  const attributes = read('RESOURCE_ATTRIBUTES', PAIRS);
  const maxQueued = read('BSP_MAX_QUEUE_SIZE', integerBetween(1, 1_000_000)) ?? 4_096;
  return {
    url,
    protocol: protocol === 'grpc' ? undefined : protocol,
    isGzip: readExporterOption('COMPRESSION', oneOf('gzip', 'none')) === 'gzip',
    headers: readExporterOption('HEADERS', HEADERS) ?? {},
    tls: {
      ca: readExporterOption('CERTIFICATE', FILE),
      cert: readExporterOption('CLIENT_CERTIFICATE', FILE),
      key: readExporterOption('CLIENT_KEY', FILE),
    },
    // A timeout of 0 means no limit.
    timeoutMs:
      (readExporterOption('TIMEOUT', integerBetween(0, MAX_TIMER_MS)) ?? 10_000) || MAX_TIMER_MS,
    everyMs: read('BSP_SCHEDULE_DELAY', integerBetween(1, MAX_TIMER_MS)) ?? 1_000,
    maxQueued,
    maxBatch: Math.min(
      maxQueued,
      read('BSP_MAX_EXPORT_BATCH_SIZE', integerBetween(1, 1_000_000)) ?? 1_024,
    ),
    // A node creates spans only under a sampled parent, so the parent-based samplers keep all of
    // them.
    ratio: sampler === 'always_off' ? 0 : (ratio ?? 1),
    resource: {
      'service.namespace': cluster,
      'service.instance.id': node,
      'quorate.cluster': cluster,
      ...attributes,
      'service.name':
        read('SERVICE_NAME', ['', String]) ?? attributes?.['service.name'] ?? 'quorate',
    },
  };
}

/** Replaces the end of the URL's path (by default, a trailing slash) with `/v1/traces`. */
function toTracesUrl(url: URL, replaced = /\/?$/): URL {
  url.pathname = url.pathname.replace(replaced, '/v1/traces');
  return url;
}

function requireValid<T>(value: T, isValid: boolean): T {
  if (!isValid) throw new RangeError('not valid');
  return value;
}

function oneOf<T extends string>(...words: T[]): Parser<T> {
  const parse = (word: T): T => requireValid(word, words.includes(word));
  return [`one of ${words.join(', ')}`, (text) => parse(text.toLowerCase() as T)];
}

function integerBetween(min: number, max: number): Parser<number> {
  const parse = (n: number): number => requireValid(n, Number.isInteger(n) && n >= min && n <= max);
  return [`a whole number from ${min} to ${max}`, (text) => parse(Number(text))];
}

const SAMPLER = oneOf(
  ...['always_on', 'always_off', 'traceidratio'].flatMap((name) => [name, `parentbased_${name}`]),
);
const EXPORTER: Parser<'otlp' | 'none'> = [
  'otlp or none',
  (text) => (/(?:^|,) *otlp *(?:,|$)/i.test(text) ? 'otlp' : oneOf('none')[1](text)),
];
const FRACTION: Parser<number> = [
  '0 to 1',
  (text) => requireValid(+text, +text >= 0 && +text <= 1),
];
const FILE: Parser<Buffer> = ['the path of a readable PEM file', (path) => readFileSync(path)];
const HTTP_URL: Parser<URL> = [
  'a URL like http://HOST:4318',
  (text) => requireValid(new URL(text), /^https?:\/\//i.test(text)),
];
const PAIRS: Parser<Record<string, string>> = [
  'KEY=VALUE,... in percent-encoding',
  (text) => {
    const pairs = text.split(',').filter((pair) => pair.trim() !== '');
    return Object.fromEntries(
      pairs.map((pair) => {
        const equalsIndex = pair.indexOf('=');
        const [key, value] = [
          pair.slice(0, equalsIndex).trim(),
          pair.slice(equalsIndex + 1).trim(),
        ];
        return requireValid(
          [decodeURIComponent(key), decodeURIComponent(value)],
          equalsIndex > 0 && key !== '',
        );
      }),
    );
  },
];
const HEADERS: Parser<Record<string, string>> = [
  `HTTP headers as ${PAIRS[0]}`,
  (text) => {
    const headers = PAIRS[1](text);
    for (const [name, value] of Object.entries(headers)) {
      validateHeaderName(name);
      validateHeaderValue(name, value);
    }
    return headers;
  },
];
