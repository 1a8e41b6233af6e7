// Converts between the W3C `traceparent` header and the binary form that calls carry for
// distributed tracing: the trace id (16 bytes), the span id (8 bytes) and the flags (1 byte).

import { NO_BYTES } from './bytes.js';

/** The ids of a trace and of the calling span, in hexadecimal. */
export interface TraceParent {
  readonly traceId: string;
  readonly spanId: string;
}

/** Matches `version-traceId-spanId-flags`. Version ff and all-zero ids are invalid. */
const HEADER_PATTERN =
  /^(?!ff)[\da-f]{2}-(?!0{32})([\da-f]{32})-(?!0{16})([\da-f]{16})-([\da-f]{2})(?:-|$)/;

/** Encodes a sampled span. Requests that are not sampled carry no trace parent. */
export function encodeTraceParent({ traceId, spanId }: TraceParent): Uint8Array {
  return parseTraceParent(`00-${traceId}-${spanId}-01`);
}

export function decodeTraceParent(bytes: Uint8Array): TraceParent {
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  return { traceId: buffer.toString('hex', 0, 16), spanId: buffer.toString('hex', 16, 24) };
}

/**
 * Converts a header to the binary form. Returns no bytes if it is not sampled, or is malformed, in
 * which case the standard says to ignore it.
 */
export function parseTraceParent(header: string): Uint8Array {
  const [, traceId, spanId, flags = '0'] = HEADER_PATTERN.exec(header) ?? [];
  const isSampled = (Number.parseInt(flags, 16) & 1) === 1;
  return isSampled ? Buffer.from(`${traceId}${spanId}01`, 'hex') : NO_BYTES;
}

/** Returns the span name for an operation, such as `quorate.v1.Kv/Put` for `put`. */
export function formatMethodName(operation: string): string {
  return `quorate.v1.Kv/${operation.charAt(0).toUpperCase()}${operation.slice(1)}`;
}
