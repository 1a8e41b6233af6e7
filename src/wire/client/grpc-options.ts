import type { ChannelOptions } from '@grpc/grpc-js';
import type { Limits } from '../../core/limits.js';

/** Room in a message for everything besides its records. */
const MESSAGE_SLACK_BYTES = 64 * 1024;
/** The most that may be sent before the receiver has read any of it. TCP's buffers hold no more. */
export const MAX_WINDOW_BYTES = 8 * 1024 * 1024;
/** The window of each channel to a node. It is smaller, because a node may pause its reading. */
export const SERVER_WINDOW_BYTES = 1024 * 1024;

/** A client that hangs without closing its connection is noticed after at most the sum of the two. */
const KEEPALIVE_EVERY_MS = 5_000;
const KEEPALIVE_TIMEOUT_MS = 4_000;

/** What HTTP/2 may use for one connection: several windows of frames in both directions. */
const SESSION_MEMORY_MB = 64;
/** Our clients open one channel and a few unary calls on a connection. */
const MAX_CONCURRENT_STREAMS = 1_024;

export function maxMessageBytes(limits: Limits): number {
  return limits.maxFrameBytes + MESSAGE_SLACK_BYTES;
}

/**
 * Sets no maximum connection age, because it would cut channels in use. Leaves channelz on, because
 * forceShutdown of grpc-js finds only connections that channelz counts.
 */
export function serverOptions(limits: Limits): ChannelOptions {
  const bytes = maxMessageBytes(limits);
  return {
    'grpc.max_receive_message_length': bytes,
    'grpc.max_send_message_length': bytes,
    'grpc.keepalive_time_ms': KEEPALIVE_EVERY_MS,
    'grpc.keepalive_timeout_ms': KEEPALIVE_TIMEOUT_MS,
    'grpc-node.max_session_memory': SESSION_MEMORY_MB,
    'grpc.max_concurrent_streams': MAX_CONCURRENT_STREAMS,
  };
}
