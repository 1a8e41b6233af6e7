// The fields of Kubernetes objects that the tests read.

export interface ApiObject {
  readonly metadata: {
    readonly name: string;
    readonly namespace: string;
    readonly uid: string;
    readonly labels?: Readonly<Record<string, string>>;
    readonly annotations?: Readonly<Record<string, string>>;
    readonly deletionGracePeriodSeconds?: number;
  };
}

export interface PodObject extends ApiObject {
  readonly spec: {
    readonly nodeName?: string;
    readonly restartPolicy: 'Always' | 'OnFailure' | 'Never';
    readonly securityContext: {
      readonly runAsUser?: number;
      readonly runAsGroup?: number;
      readonly fsGroup?: number;
    };
    readonly initContainers?: readonly ContainerSpec[];
    readonly containers: readonly [ContainerSpec, ...ContainerSpec[]];
    readonly volumes: readonly Volume[];
  };
  readonly status: {
    readonly phase: string;
    readonly podIP?: string;
    readonly conditions?: readonly { type: string; status: string }[];
    readonly initContainerStatuses?: readonly ContainerStatus[];
    readonly containerStatuses?: readonly ContainerStatus[];
  };
}

export interface ContainerStatus {
  readonly name: string;
  readonly started?: boolean;
  readonly restartCount: number;
  readonly state: { waiting?: object; terminated?: { exitCode: number; reason: string } };
}

export interface ContainerSpec {
  readonly name: string;
  readonly image: string;
  readonly command?: readonly string[];
  readonly args?: readonly string[];
  readonly env?: readonly {
    name: string;
    value?: string;
    valueFrom?: { fieldRef?: { fieldPath: string } };
  }[];
  readonly ports?: readonly { name: string; containerPort: number }[];
  /** Makes an init container a sidecar. */
  readonly restartPolicy?: 'Always';
  readonly volumeMounts?: readonly { name: string; mountPath: string; readOnly?: boolean }[];
  readonly securityContext: { readonly readOnlyRootFilesystem?: boolean };
  readonly lifecycle?: { readonly preStop: { readonly exec: { readonly command: string[] } } };
  readonly startupProbe?: Probe;
  readonly livenessProbe?: Probe;
  readonly readinessProbe?: Probe;
}

export interface Probe {
  readonly exec?: { readonly command: readonly string[] };
  readonly httpGet?: { readonly path: string; readonly port: string | number };
  readonly periodSeconds: number;
  readonly timeoutSeconds: number;
  readonly failureThreshold: number;
}

export interface Volume {
  readonly name: string;
  readonly ephemeral?: object;
  readonly persistentVolumeClaim?: { readonly claimName: string };
  readonly secret?: SecretItems & { readonly secretName: string; readonly defaultMode: number };
  readonly projected?: {
    readonly defaultMode: number;
    readonly sources: readonly { secret: SecretItems & { name: string } }[];
  };
}

interface SecretItems {
  readonly items?: readonly { key: string; path: string }[];
}

export interface Secret extends ApiObject {
  readonly data: Readonly<Record<string, string>>;
}

export interface Claim extends ApiObject {
  readonly spec: {
    readonly accessModes: readonly string[];
    readonly storageClassName: string;
    readonly resources: { readonly requests: object };
  };
}

export interface EndpointSlice extends ApiObject {
  readonly endpoints:
    | readonly { hostname?: string; conditions: { ready: boolean }; targetRef: { uid: string } }[]
    | null;
}
