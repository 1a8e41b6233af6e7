// Message size, flow-control and keepalive settings for gRPC clients and servers.

import type { ChannelOptions } from '@grpc/grpc-js';
import type { Limits } from '../../core/limits.js';

/** The allowance in a message for everything other than its records. */
const MESSAGE_SLACK_BYTES = 64 * 1024;
/** The largest HTTP/2 flow-control window that is used. TCP's buffers hold no more than this. */
export const MAX_WINDOW_BYTES = 8 * 1024 * 1024;
/** A node's receive window for each channel. It is smaller, because a node may pause reading. */
export const SERVER_WINDOW_BYTES = 1024 * 1024;

/**
 * A client that hangs without closing its connection is detected within the sum of these two times.
 */
const KEEPALIVE_INTERVAL_MS = 5_000;
const KEEPALIVE_TIMEOUT_MS = 4_000;

/**
 * The memory that HTTP/2 may use for one connection: several windows of data in both directions.
 */
const SESSION_MEMORY_MB = 64;
/** The most streams that a connection may have open. `server/stream-limits.ts` may allow fewer. */
export const MAX_STREAMS = 1_024;

export function maxMessageBytes(limits: Limits): number {
  return limits.maxFrameBytes + MESSAGE_SLACK_BYTES;
}

/**
 * Returns the grpc-js server options. No maximum connection age is set, because it would close
 * channels that are in use. Channelz stays enabled, because `forceShutdown` in grpc-js finds only
 * the connections that channelz tracks.
 */
export function buildServerOptions(limits: Limits): ChannelOptions {
  const bytes = maxMessageBytes(limits);
  return {
    'grpc.max_receive_message_length': bytes,
    'grpc.max_send_message_length': bytes,
    'grpc.keepalive_time_ms': KEEPALIVE_INTERVAL_MS,
    'grpc.keepalive_timeout_ms': KEEPALIVE_TIMEOUT_MS,
    'grpc-node.max_session_memory': SESSION_MEMORY_MB,
    'grpc.max_concurrent_streams': MAX_STREAMS,
  };
}
