// The protobuf encoding of OTLP, which a node uses to export traces to an OpenTelemetry collector.

import protobuf from 'protobufjs-8';

/** The subset of the OTLP trace schema that nodes use. Field names match OTLP's JSON encoding. */
const { root } = protobuf.parse(`syntax = "proto3";
  message Request { repeated ResourceSpans resourceSpans = 1; }
  message ResourceSpans { Resource resource = 1; repeated ScopeSpans scopeSpans = 2; }
  message Resource { repeated KeyValue attributes = 1; }
  message ScopeSpans { Scope scope = 1; repeated Span spans = 2; }
  message Scope { string name = 1; string version = 2; }
  message Span {
    bytes traceId = 1; bytes spanId = 2; bytes parentSpanId = 4; string name = 5; int32 kind = 6;
    fixed64 startTimeUnixNano = 7; fixed64 endTimeUnixNano = 8;
    repeated KeyValue attributes = 9; Status status = 15;
  }
  message Status { string message = 2; int32 code = 3; }
  message KeyValue { string key = 1; AnyValue value = 2; }
  message AnyValue { oneof value { string stringValue = 1; int64 intValue = 3; } }
  message Response { PartialSuccess partialSuccess = 1; }
  message PartialSuccess { int64 rejectedSpans = 1; string errorMessage = 2; }`);

/**
 * Encodes export requests and decodes the collector's responses. `type` is the content type, and
 * `id` converts a hexadecimal trace or span id.
 */
export const PROTOBUF_ENCODING = {
  type: 'application/x-protobuf',
  id: (hex: string): unknown => Buffer.from(hex, 'hex'),
  encode: (request: object): Uint8Array => root.lookupType('Request').encode(request).finish(),
  decode: (bytes: Buffer): unknown => root.lookupType('Response').decode(bytes).toJSON(),
};
