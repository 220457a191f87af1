/** The state that the steps have put a cluster in. It contains no addresses of pods. */
import type { Labels, PolicyText } from '../../support/policies/model/specification.ts';

export const NODES = ['node-1', 'node-2', 'node-3'];
export const POD_SUBNET = '10.244.0.0/16';

export type Protocol = 'TCP' | 'UDP';

export interface Pod {
  /** Distinguishes pods that have the same name, one after another. */
  readonly id: string;
  readonly name: string;
  readonly namespace: string;
  readonly node: string;
  /** Number of the pod's TCP port named `web`. */
  readonly web: number;
  labels: Labels;
}

/** A Service, which forwards port 80 to port 80. No two ever have the same address or node port. */
export interface Service {
  readonly name: string;
  readonly namespace: string;
  readonly selector: Labels;
  readonly protocol: Protocol;
  readonly address: string;
  readonly nodePort: number | null;
  /** Whether `externalTrafficPolicy` is `Local`. */
  readonly isLocal: boolean;
}

/** A condition that lasts while other steps happen. */
export interface Fault {
  readonly kind: 'off' | 'unplugged' | 'frozen' | 'blocked' | 'revoked' | 'api-down' | 'upgrading';
  /** The affected node. For `revoked`, it is the one whose watches have been broken. */
  readonly node: string;
  /** The nodes whose routers have been killed since the fault began. */
  readonly restartedNodes?: readonly string[];
}

export interface Model {
  /** Labels of each namespace, in the order of the policy model's NAMESPACES. */
  namespaceLabels: Labels[];
  pods: Pod[];
  services: Service[];
  policies: (PolicyText & { readonly name: string })[];
  /** The faults in the order in which they began. They end in the opposite order. */
  faults: Fault[];
  /** The last number that was used in a name. */
  serial: number;
}

export const createModel = (): Model => ({
  namespaceLabels: [{ x: '1' }, { x: '2' }],
  pods: [],
  services: [],
  policies: [],
  faults: [],
  serial: 0,
});

export const hasFault = ({ faults }: Model, kind: Fault['kind'], node?: string): boolean =>
  faults.some((fault) => fault.kind === kind && (node === undefined || fault.node === node));

/** Reports whether a node must carry traffic. */
export const isUp = (model: Model, node: string): boolean =>
  (['off', 'unplugged', 'frozen'] as const).every((kind) => !hasFault(model, kind, node));

/** Reports whether a node must apply changes in the API server, and start new pods. */
export const isFollowing = (model: Model, node: string): boolean =>
  isUp(model, node) &&
  !hasFault(model, 'blocked', node) &&
  !hasFault(model, 'revoked') &&
  !hasFault(model, 'api-down');
