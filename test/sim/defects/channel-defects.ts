import type { FrameWriter } from '../../../src/wire/messages/frame-writer.js';
import type { KnownDefect } from './defects.js';
import { wrapCoordinator } from './wrap.js';

export const CHANNEL_DEFECTS: readonly KnownDefect[] = [
  {
    name: 'a client sends its last frame again on the next connection',
    laws: ['delivered-once'],
    faults: ['crash', 'reset'],
    workloads: ['quorum'],
    dialer(dial) {
      const lastFrames = new Map<string, FrameWriter>();
      return (target, events) => {
        const transport = dial(target, events);
        const openChannel = transport.openChannel.bind(transport);
        transport.openChannel = (...args) => {
          const write = openChannel(...args);
          let isHello = true;
          return (frame, onWritten) => {
            write(frame, onWritten);
            const last = lastFrames.get(target.endpoint);
            if (!isHello) lastFrames.set(target.endpoint, frame);
            else if (last !== undefined) write(last, () => {});
            isHello = false;
          };
        };
        return transport;
      };
    },
  },
  {
    name: 'a channel keeps its incomplete frame when the connection breaks',
    laws: ['bytes-released'],
    faults: ['split', 'stall', 'reset', 'client-crash'],
    workloads: ['quorum'],
    shape: { faultGapMs: 50, faultsAtOnce: 50 },
    stream(stream) {
      const listen = stream.listen.bind(stream);
      stream.listen = (listener) => listen({ ...listener, onClose() {} });
      return stream;
    },
  },
  {
    name: 'a request that timed out keeps its memory',
    laws: ['bytes-released'],
    shownBy: 2,
    faults: ['drop'],
    workloads: ['quorum'],
    nodes: 3,
    coordinator: (coordinator) =>
      wrapCoordinator(coordinator, (operation) => ({
        onResponse(response) {
          if (response.code !== 'TIMED_OUT') operation.onResponse(response);
        },
      })),
  },
];
