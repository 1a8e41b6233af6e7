import type { Link, Linker, NodeCall } from '../../../src/io/messages/link.js';
import { versionOf } from '../../../src/core/records/record.js';
import type { KnownDefect } from './defects.js';
import { callLike, restamped, wrapLinker } from './wrap.js';

/** Calls `hedge` for a put that is sent while another attempt of it, `open`, is unanswered. */
function wrapHedges(
  linker: Linker,
  hedge: (call: NodeCall, link: Link, open: NodeCall) => void,
): Linker {
  const unanswered = new Map<Uint8Array, NodeCall>();
  return wrapLinker(linker, (call, link) => {
    const { record } = call;
    const open = unanswered.get(record);
    if (open !== undefined) return hedge(call, link, open);
    if (call.kind === 'put') unanswered.set(record, call);
    const onResponse: NodeCall['onResponse'] = (answer) => {
      unanswered.delete(record);
      call.onResponse(answer);
    };
    link.send(callLike(call, { onResponse }));
  });
}

const withNewVersion = (linker: Linker): Linker =>
  wrapHedges(linker, (call, link) => {
    const version = versionOf(call.record);
    const later = { ...version, logical: version.logical + 1 };
    link.send(callLike(call, { record: restamped(call.key, call.record, later) }));
  });

/** Mistakes of an SDK that has two attempts of one request in flight. */
export const HEDGE_DEFECTS: readonly KnownDefect[] = [
  {
    name: 'a hedge gets a version of its own',
    shownBy: 9,
    laws: ['retries-apply-once'],
    nodes: 3,
    faults: ['pause'],
    linker: withNewVersion,
  },
  {
    name: 'the hedge of a LINEARIZABLE write gets a request id of its own',
    shownBy: 10,
    laws: ['linearizable'],
    nodes: 3,
    faults: ['pause'],
    workloads: ['linear'],
    linker: withNewVersion,
  },
  {
    name: 'the refusal of a hedge is taken for that of the open attempt too',
    laws: ['failures-have-no-effect'],
    nodes: 3,
    faults: ['pause'],
    linker: (linker, process) =>
      wrapHedges(linker, (call, _, open) => {
        const refusal = {
          code: 'REFUSED',
          outcome: 'none',
          message: 'refused for good',
          record: undefined,
          shadowingHeader: undefined,
          receipt: undefined,
        } as const;
        process.post(1, () => [call, open].forEach((one) => one.onResponse(refusal)));
      }),
  },
];
