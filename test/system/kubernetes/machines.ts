import type { Host } from '../hosts/host.js';
import type { EndFault } from '../hosts/network.js';
import type { Pod } from './pod.js';

/** The tags 1 and 2 of this image both run the current code. */
export const IMAGE_NAME = 'registry.test/quorate';
/**
 * An image that cannot be pulled. Without a tag, the StatefulSet would keep the pull policy Always.
 */
export const MISSING_IMAGE = 'registry.test/missing:1';

export const ZONE_LABEL = 'topology.kubernetes.io/zone';
/** The zone of each machine. Separate machines do not imply separate zones. */
export const ZONES: Readonly<Record<string, string>> = {
  m1: 'east',
  m2: 'east',
  m3: 'north',
  m4: 'west',
  m5: 'north',
  m6: 'west',
  spare: 'east',
};
/** This machine is cordoned, except in tests that need unequal zones. */
export const SPARE_MACHINE = 'spare';

/** What runs the pods and serves their names: real kubelets, or the stand-in. */
export interface Machines {
  /** A host that can reach every Service. */
  readonly clientHost: Host;
  /** Variables that the operator's shell needs. */
  readonly env: NodeJS.ProcessEnv;
  /** A real runtime carries stdout and stderr separately, so one can overtake the other. */
  readonly keepsOutputOrder: boolean;
  start(): Promise<void>;
  /** Called when a pod is scheduled, and after each change of it. */
  update(pod: Pod): Promise<void>;
  /** What its containers have written, also after the pod is deleted. */
  logOf(pod: Pod): string;
  /** Keeps a node's name at this pod's address, as a DNS cache does. */
  freezeName(pod: Pod): Promise<EndFault>;
  /** Drops all packets between a pod and the next one that starts in its namespace. */
  cutFromNextPod(pod: Pod): Promise<EndFault>;
  /** Stops a machine for good. It closes no connection, and tells nobody. */
  powerOff(machine: string): Promise<void>;
}
