/**
 * Derives from the reference policy model which connections must work, and which must not.
 * Source of the addresses that policies see: spec/behaviour/kubernetes-policies.md.
 */
import {
  allowed,
  type ClusterModel,
  type ModelConnection,
} from '../../support/policies/model/specification.ts';
import { isUp, type Model, type Pod, type Protocol, type Service } from './model.ts';

/** The ports on which every pod listens. */
export const POD_PORTS = [
  { protocol: 'TCP', port: 80 },
  { protocol: 'TCP', port: 81 },
  { protocol: 'UDP', port: 80 },
] as const;

/** A running pod, a node, or the machine outside the cluster. */
export interface Machine {
  readonly id: string;
  readonly kind: 'pod' | 'node' | 'outside';
  /** The node that the machine is, or runs on. */
  readonly node: string | null;
  readonly address: string;
  /** Path of the machine's network namespace. */
  readonly netns: string;
}

export interface Path {
  readonly kind: 'pod' | 'cluster-ip' | 'node-port' | 'own-node-port';
  readonly title: string;
  readonly from: Machine;
  readonly address: string;
  readonly protocol: Protocol;
  readonly port: number;
  /** The node whose port is addressed, unless that is the client's own. */
  readonly via: Machine | null;
  /** The pods that may receive the connection. */
  readonly backends: readonly Pod[];
}

/** `unspecified` means that the verdict depends on changes that a router may have missed. */
type Verdict = 'allowed' | 'denied' | 'unspecified';
type Direction = 'Ingress' | 'Egress';

/** Lists every path that can be probed between the machines. */
export function listPaths(model: Model, machines: readonly Machine[]): Path[] {
  return machines.flatMap((from) => [
    ...(from.kind === 'outside' ? [] : listPodPaths(model, machines, from)),
    ...model.services.flatMap((service) => listServicePaths(model, machines, from, service)),
  ]);
}

function listPodPaths(model: Model, machines: readonly Machine[], from: Machine): Path[] {
  return model.pods.flatMap((pod) => {
    const address = machines.find(({ id }) => id === pod.id)?.address;
    if (address === undefined || pod.id === from.id) return [];
    return POD_PORTS.map(({ protocol, port }) => {
      const title = `${from.id} to ${pod.id} ${protocol} ${port}`;
      return { kind: 'pod', title, from, address, protocol, port, via: null, backends: [pod] };
    });
  });
}

function listServicePaths(
  model: Model,
  machines: readonly Machine[],
  from: Machine,
  { name, namespace, selector, protocol, address, nodePort, isLocal }: Service,
): Path[] {
  const backends = model.pods.filter(
    (pod) =>
      pod.namespace === namespace &&
      Object.entries(selector).every(([key, value]) => pod.labels[key] === value),
  );
  const title = `${from.id} to ${name}`;
  const common = { title, from, address, protocol, port: 80, via: null, backends };
  const paths: Path[] = from.kind === 'outside' ? [] : [{ ...common, kind: 'cluster-ip' }];
  if (nodePort === null) return paths;
  for (const node of machines.filter(({ kind }) => kind === 'node')) {
    const isOwn = node.id === from.node;
    paths.push({
      ...common,
      kind: isOwn ? 'own-node-port' : 'node-port',
      title: `${title} at ${node.id}`,
      address: node.address,
      port: nodePort,
      via: isOwn ? null : node,
      // The traffic policy does not apply to a node's own connections, or to those of its pods.
      backends: backends.filter((pod) => isOwn || !isLocal || pod.node === node.id),
    });
  }
  return paths;
}

const distinct = <T>(values: readonly T[]): T[] => [
  ...new Map(values.map((value) => [JSON.stringify(value), value])).values(),
];

/** Judges connections between a fixed set of machines. */
export class TrafficJudge {
  readonly #machines: readonly Machine[];
  readonly #versionsOf: (node: string) => readonly Model[];
  readonly #worlds = new Map<string, ClusterModel[]>();

  /** @param versionsOf Returns the versions of the model that a node's router may be enforcing. */
  constructor(machines: readonly Machine[], versionsOf: (node: string) => readonly Model[]) {
    this.#machines = machines;
    this.#versionsOf = versionsOf;
  }

  /** Returns the policies' verdict on a path, if it leads to the pod with this ID. */
  judge({ kind, from, address, protocol, port, via }: Path, podId: string): Verdict {
    const to = this.#machine(podId);
    if (to === undefined) return 'unspecified';
    const isLocal = to.id === from.id || to.node === from.id;
    if (via === null && isLocal) return 'allowed';
    const delivered = { to: to.address, protocol, port: kind === 'pod' ? port : 80 };
    const sent = via === null ? delivered : { to: address, protocol, port };
    const source = via === null ? from : via.id === to.node ? this.#machine(from.node) : via;
    const verdicts = [
      from.kind === 'pod' ? this.#judgeAt(from, 'Egress', { ...sent, from: from.address }) : null,
      this.#judgeAt(to, 'Ingress', { ...delivered, from: (source ?? from).address }),
    ];
    if (verdicts.includes('denied')) return 'denied';
    return verdicts.includes('unspecified') ? 'unspecified' : 'allowed';
  }

  /**
   * Reports whether a path must be answered, whichever backend kube-proxy picks.
   * @param ready The IDs of the pods that are Ready.
   */
  mustAnswer(path: Path, model: Model, ready: ReadonlySet<string>): boolean {
    const { from, via, backends } = path;
    const nodes = [from.node, via?.node ?? null, ...backends.map(({ node }) => node)];
    const endpoints = backends.filter(({ id }) => ready.has(id));
    return (
      nodes.every((node) => node === null || isUp(model, node)) &&
      (from.kind !== 'pod' || ready.has(from.id)) &&
      endpoints.length > 0 &&
      endpoints.every(({ id }) => this.judge(path, id) === 'allowed')
    );
  }

  #machine(wanted: string | null): Machine | undefined {
    return this.#machines.find(({ id }) => id === wanted);
  }

  #judgeAt(pod: Machine, direction: Direction, connection: ModelConnection): Verdict {
    const peer = direction === 'Ingress' ? connection.from : connection.to;
    const isPod = this.#machines.some(({ kind, address }) => kind === 'pod' && address === peer);
    // A router that does not know its pod yet must neither start it nor let it communicate.
    const verdicts = this.#worldsOf(pod.node ?? '', direction)
      .filter(({ pods }) => pods.some(({ ips }) => ips.includes(pod.address)))
      .flatMap((world) => {
        // An `except` that contains a node also excludes the pods that the router does not know.
        const isUnknown = !world.pods.some(({ ips }) => ips.includes(peer));
        const mayBeExcluded =
          isPod && isUnknown && JSON.stringify(world.policies).includes('"except"');
        return [allowed(world, connection), ...(mayBeExcluded ? [false] : [])];
      });
    if (!verdicts.includes(true)) return 'denied';
    return verdicts.includes(false) ? 'unspecified' : 'allowed';
  }

  /**
   * Lists what a router may enforce in one direction. It watches each kind of object separately, so
   * it can combine the pods of one version with the policies of another.
   */
  #worldsOf(node: string, direction: Direction): ClusterModel[] {
    const key = `${node} ${direction}`;
    const known = this.#worlds.get(key);
    if (known !== undefined) return known;
    const versions = this.#versionsOf(node);
    const podLists = versions.map(({ pods }) =>
      pods.flatMap((pod) => {
        const address = this.#machine(pod.id)?.address;
        return address === undefined ? [] : { ...pod, ips: [address], finished: false };
      }),
    );
    const policyLists = versions.map(({ policies }) =>
      policies
        .filter(({ policyTypes }) => policyTypes?.includes(direction))
        .map((policy) => ({ ...policy, policyTypes: [direction] })),
    );
    const worlds = distinct(versions.map((version) => version.namespaceLabels)).flatMap(
      (namespaceLabels) =>
        distinct(podLists).flatMap((pods) =>
          distinct(policyLists).map((policies) => ({ namespaceLabels, pods, policies })),
        ),
    );
    this.#worlds.set(key, worlds);
    return worlds;
  }
}
