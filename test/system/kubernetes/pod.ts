import { ZONES } from './machines.js';
import type { PodObject } from './objects.js';

/** A scheduled pod, as the API server last reported it. */
export class Pod {
  isDeleted = false;
  /** A crash, a failed hook or a kill. It fails the test, so that no restart can hide a defect. */
  failure: unknown;
  /** Whether the test goes on after a failure. */
  mayFail: boolean;

  constructor(public object: PodObject) {
    // `helm test` reports the result of this pod.
    this.mayFail = this.name === 'quorate-test';
  }

  get name(): string {
    return this.object.metadata.name;
  }

  get namespace(): string {
    return this.object.metadata.namespace;
  }

  /** Its path in the API. */
  get path(): string {
    return `/api/v1/namespaces/${this.namespace}/pods/${this.name}`;
  }

  get machine(): string {
    return this.object.spec.nodeName as string;
  }

  get zone(): string {
    return ZONES[this.machine] as string;
  }

  get address(): string | undefined {
    return this.object.status.podIP;
  }

  get hasStarted(): boolean {
    return this.object.status.containerStatuses?.[0]?.started === true;
  }

  get isReady(): boolean {
    const { conditions = [] } = this.object.status;
    return conditions.some(({ type, status }) => type === 'Ready' && status === 'True');
  }

  get isFinished(): boolean {
    return this.isDeleted || ['Succeeded', 'Failed'].includes(this.object.status.phase);
  }
}
