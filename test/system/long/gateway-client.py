"""Uses the gateway at the given URL with Python's standard library, and prints what it sees."""

import json
import sys
from urllib.error import HTTPError
from urllib.parse import quote, urlencode
from urllib.request import ProxyHandler, Request, build_opener


def send(method, path, body=None, headers=None, **query):
    request = Request(f'{sys.argv[1]}/v1/{path}?{urlencode(query)}', body, headers or {}, method=method)
    try:
        return build_opener(ProxyHandler({})).open(request)
    except HTTPError as error:
        return error


key = b'py +/../\xff'
path = 'keys/' + quote(key, safe='')
events = (json.loads(line[5:]) for line in send('GET', 'watch', prefix=key) if line.startswith(b'data:'))
next(event for event in events if event['type'] == 'resolved')
etag = send('PUT', path, b'\x00\xfe').headers['ETag']
token = json.load(send('POST', 'locks/py', ttl='1m'))['token']
print(json.dumps({
    'value': send('GET', path).read().hex(),
    'event': next(event['value'] for event in events if event['type'] == 'put'),
    'listed': len(json.load(send('GET', 'keys', prefix=key, reverse=True))['entries']),
    'swaps': [send('PUT', path, b'new', {'If-Match': etag}).status for _ in range(2)],
    'dots': json.load(send('PUT', 'keys/%2E%2E', b''))['key'],
    'tooLarge': json.load(send('PUT', path, bytes(50_000_000)))['code'],
    'job': json.load(send('POST', 'queues/py', json.dumps({'to': 'é'}).encode()))['added'],
    'released': json.load(send('DELETE', 'locks/py', token=token))['released'],
}))
