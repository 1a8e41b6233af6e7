// Feature flags. Each process keeps a local copy that updates automatically, so checking a flag
// sends no request and works during an outage.

import { json, type Kv } from 'quorate';

export async function featureFlags(kv: Kv<string>, log: (line: string) => void) {
  const flags = kv.namespace('flag/').withCodec(json<boolean>());
  const copy = await flags.cached({
    timeoutMs: 10_000,
    onChange: (name, isOn) => log(`flag ${name} is now ${isOn ?? 'deleted'}`),
    onError: (error, name) => log(`flag ${name} has an invalid value: ${error.message}`),
  });
  copy.signal.addEventListener('abort', () => log(`flags have ended: ${copy.signal.reason}`));
  return {
    isOn: (name: string) => copy.get(name) ?? false,
    set: (name: string, isOn: boolean) => flags.put(name, isOn),
    close: () => copy.close(),
  };
}
