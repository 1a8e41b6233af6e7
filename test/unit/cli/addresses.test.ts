import { expect, test } from 'vitest';
import { parseEndpointsOption as parseCliEndpoints } from '../../../cli/options/settings.js';
import { parseEndpoints as parseSdkEndpoints } from '../../../src/client/connection/discovery/endpoints.js';

test.each(['db-1.example.com:7101', '10.0.0.1:1', '[::1]:65535', '[fe80::1%eth0]:7101', 'büro:80'])(
  'kvctl and the SDK both accept %s',
  (address) => {
    expect(parseCliEndpoints(address)).toEqual([address]);
    expect(parseSdkEndpoints(address)).toEqual([address]);
  },
);

test.each(['host', 'host:0', 'host:65536', '::1:7101', '[::1%]:7101', 'http://host:1', 'a b:1'])(
  'kvctl and the SDK both reject %s',
  (address) => {
    expect(() => parseCliEndpoints(address)).toThrow('is not HOST:PORT');
    expect(() => parseSdkEndpoints(address)).toThrow('is not host:port');
  },
);

test.each(['n1=host:7101', 'user@host:7101', '$HOST:7101', 'a;b:7101', '*:7101'])(
  'the SDK rejects %s, even beside a valid endpoint',
  (address) => {
    expect(() => parseSdkEndpoints(['db1:7101', address])).toThrow('is not host:port');
  },
);
