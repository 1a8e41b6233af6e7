// Builds the settings for exporting a node's trace spans over OTLP/HTTP, from the standard `OTEL_*`
// environment variables and the `otlp-endpoint` setting.

import { readFileSync } from 'node:fs';
import { validateHeaderName, validateHeaderValue } from 'node:http';
import type { Log } from '../io/ports/log.js';
import { MAX_TIMER_MS } from '../io/ports/timers.js';
import type { OtlpSettings } from '../observe/otlp.js';

/** The `otlp-endpoint` setting may be given with or without this path. */
const OPTIONAL_TRACES_PATH = /(?:\/v1\/traces)?\/?$/;

export interface OtlpSources {
  readonly node: string;
  readonly cluster: string;
  /** The `otlp-endpoint` setting, which overrides the endpoints in `environment`. */
  readonly otlpEndpoint?: string | undefined;
  /** Where OpenTelemetry's variables are read. */
  readonly environment?: Readonly<Record<string, string | undefined>> | undefined;
}

interface Parser<T> {
  /** Describes the valid values, for warnings. */
  readonly rule: string;
  /** Throws if the text is invalid. */
  readonly parse: (text: string) => T;
}

/**
 * Returns the exporter's settings, or undefined if no spans are to be exported. As the
 * OpenTelemetry specification requires, an invalid value causes a warning and is treated as unset.
 * Warnings never quote a value.
 */
export function readOtlpSettings(sources: OtlpSources, log: Log): OtlpSettings | undefined {
  const { node, cluster, otlpEndpoint, environment = {} } = sources;
  const warn = (text: string): void => log.warn({ event: 'spans.setting' }, text);
  const read = <T>(name: string, { rule, parse }: Parser<T>): T | undefined => {
    const text = environment[`OTEL_${name}`]?.trim();
    try {
      if (text) return parse(text);
    } catch {
      warn(`OTEL_${name} is ignored: it must be ${rule}`);
    }
    return undefined;
  };
  // The variable for traces takes precedence over the general one.
  const readExporterOption = <T>(name: string, parser: Parser<T>): T | undefined =>
    read(`EXPORTER_OTLP_TRACES_${name}`, parser) ?? read(`EXPORTER_OTLP_${name}`, parser);

  const exporter = read('TRACES_EXPORTER', EXPORTER);
  if (read('SDK_DISABLED', oneOf('true', 'false')) === 'true' || exporter === 'none')
    return undefined;
  const defaultUrl = exporter === 'otlp' ? new URL('http://localhost:4318/v1/traces') : undefined;
  const url = otlpEndpoint
    ? toTracesUrl(new URL(otlpEndpoint), OPTIONAL_TRACES_PATH)
    : (read('EXPORTER_OTLP_TRACES_ENDPOINT', HTTP_URL) ??
      read('EXPORTER_OTLP_ENDPOINT', BASE_URL) ??
      defaultUrl);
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
  // BSP is OpenTelemetry's batch span processor. Each number after `??` is a default.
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
    timeoutMs: zeroAsNoLimit(
      readExporterOption('TIMEOUT', integerBetween(0, MAX_TIMER_MS)) ?? 10_000,
    ),
    everyMs: read('BSP_SCHEDULE_DELAY', integerBetween(1, MAX_TIMER_MS)) ?? 1_000,
    maxQueued,
    maxBatch: Math.min(
      maxQueued,
      read('BSP_MAX_EXPORT_BATCH_SIZE', integerBetween(1, 1_000_000)) ?? 1_024,
    ),
    // A node creates spans only under a sampled parent. So every `parentbased_*` sampler keeps all
    // spans, and gets the ratio 1.
    ratio: sampler === 'always_off' ? 0 : (ratio ?? 1),
    resource: {
      'service.namespace': cluster,
      'service.instance.id': node,
      'quorate.cluster': cluster,
      ...attributes,
      'service.name': read('SERVICE_NAME', ANY_TEXT) ?? attributes?.['service.name'] ?? 'quorate',
    },
  };
}

function zeroAsNoLimit(timeoutMs: number): number {
  return timeoutMs === 0 ? MAX_TIMER_MS : timeoutMs;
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
  return {
    rule: `one of ${words.join(', ')}`,
    parse(text) {
      const word = text.toLowerCase() as T;
      return requireValid(word, words.includes(word));
    },
  };
}

function integerBetween(min: number, max: number): Parser<number> {
  return {
    rule: `a whole number from ${min} to ${max}`,
    parse(text) {
      const n = Number(text);
      return requireValid(n, Number.isInteger(n) && n >= min && n <= max);
    },
  };
}

const ANY_TEXT: Parser<string> = { rule: '', parse: String };
const SAMPLER = oneOf(
  ...['always_on', 'always_off', 'traceidratio'].flatMap((name) => [name, `parentbased_${name}`]),
);
/** The variable is a comma-separated list of exporters. Any list that includes `otlp` is valid. */
const EXPORTER: Parser<'otlp' | 'none'> = {
  rule: 'otlp or none',
  parse: (text) => (/(?:^|,) *otlp *(?:,|$)/i.test(text) ? 'otlp' : oneOf('none').parse(text)),
};
const FRACTION: Parser<number> = {
  rule: '0 to 1',
  parse: (text) => requireValid(+text, +text >= 0 && +text <= 1),
};
const FILE: Parser<Buffer> = {
  rule: 'the path of a readable PEM file',
  parse: (path) => readFileSync(path),
};
const HTTP_URL: Parser<URL> = {
  rule: 'a URL like http://HOST:4318',
  parse: (text) => requireValid(new URL(text), /^https?:\/\//i.test(text)),
};
/** A collector's URL, to which the path for traces is appended. */
const BASE_URL: Parser<URL> = {
  rule: HTTP_URL.rule,
  parse: (text) => toTracesUrl(HTTP_URL.parse(text)),
};
const PAIRS: Parser<Record<string, string>> = {
  rule: 'KEY=VALUE,... in percent-encoding',
  parse(text) {
    const pairs = text.split(',').filter((pair) => pair.trim() !== '');
    return Object.fromEntries(pairs.map(parsePair));
  },
};
const HEADERS: Parser<Record<string, string>> = {
  rule: `HTTP headers as ${PAIRS.rule}`,
  parse(text) {
    const headers = PAIRS.parse(text);
    for (const [name, value] of Object.entries(headers)) {
      validateHeaderName(name);
      validateHeaderValue(name, value);
    }
    return headers;
  },
};

function parsePair(pair: string): [key: string, value: string] {
  const equalsIndex = pair.indexOf('=');
  const key = pair.slice(0, equalsIndex).trim();
  const value = pair.slice(equalsIndex + 1).trim();
  const hasKey = equalsIndex > 0 && key !== '';
  return requireValid([decodeURIComponent(key), decodeURIComponent(value)], hasKey);
}
