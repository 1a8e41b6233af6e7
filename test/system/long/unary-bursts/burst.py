"""A load of unary calls from grpcio. ../unary-bursts.test.ts describes the arguments and the output."""

import collections
import json
import os
import pathlib
import sys
import time

import grpc

endpoint = sys.argv[1]
connections, polls, puts = map(int, sys.argv[2:5])
poll = bytes.fromhex(sys.argv[5])


def check(channel):
    return channel.unary_unary("/grpc.health.v1.Health/Check").future(b"", timeout=120)


def connect():
    options = [("grpc.use_local_subchannel_pool", 1)]
    if identity := os.environ.get("QUORATE_IDENTITY"):
        pem = pathlib.Path(identity).read_bytes()
        channel = grpc.secure_channel(endpoint, grpc.ssl_channel_credentials(pem, pem, pem), options)
    else:
        channel = grpc.insecure_channel(endpoint, options)
    check(channel).result()
    return channel


def start(channel, method, request):
    return method, channel.unary_unary("/quorate.v1.Kv/" + method).future(request, timeout=120)


channels = [connect() for _ in range(connections)]
calls = []
for c, channel in enumerate(channels):
    calls += [start(channel, "Changes", poll) for _ in range(polls)]
    keys = (b"k/%d/%d" % (c, i) for i in range(puts))
    calls += [start(channel, "Put", bytes([10, len(key)]) + key) for key in keys]
checks = []
for method, call in calls:
    # grpcio 1.51 notices a higher limit only when a call starts or ends. proto/README.md says so.
    while method == "Put" and polls > 0 and grpc.__version__.startswith("1.51.") and not call.done():
        checks += map(check, channels)
        time.sleep(0.5)
    if method == "Put":
        call.exception()
results = collections.Counter(
    f"{method} {call.details() if call.exception() else 'OK'}" for method, call in calls if call.done()
)
print(json.dumps(results), flush=True)
os._exit(0)  # Without waiting for the polls.
