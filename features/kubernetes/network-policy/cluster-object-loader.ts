/**
 * Validates objects from the API server and applies them to the cluster state. An invalid object is
 * logged once and ignored, and its previous version is removed from the cluster state. Other
 * objects are not affected.
 */
import type { HostContext } from '../../../host/context.ts';
import { createFactMap } from '../../../lib/core/facts.ts';
import type { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import { truncateText } from '../../../lib/core/untrusted-text.ts';
import type { ReflectorSink } from '../client/reflector.ts';
import type { WatchedResource } from '../client/resource-watcher.ts';
import type {
  ClusterObjectKind,
  ClusterObjectTypes,
  ClusterState,
} from './compiler/cluster-state.ts';
import { parseClusterPolicy } from './compiler/parse-cluster-policy.ts';
import {
  isPolicyForSecondNetwork,
  parseMultiNetworkPolicy,
  parseNamespace,
  parseNode,
  parsePod,
  parsePolicy,
  parseResourceVersion,
  parseSecondNetworkPod,
  stripUnusedNodeFields,
  stripUnusedPodFields,
} from './compiler/parse-objects.ts';
import type { ObjectParseResult } from './compiler/parse-schemas.ts';
import { CLUSTER_POLICY_API, type PolicyWarning } from './policy-warning-reporter.ts';
import type { InvalidKubernetesObjectReport } from './status-report.ts';

/**
 * The API resources that the policy controller watches, with their parsers. When Weave Net is
 * a secondary pod network, the controller watches MultiNetworkPolicy instead of NetworkPolicy, and
 * uses the pods' addresses on that network.
 */
export const PRIMARY_NETWORK_RESOURCES: WatchedClusterResources = {
  namespaces: { path: '/api/v1/namespaces', parse: parseNamespace },
  nodes: { path: '/api/v1/nodes', parse: parseNode, trim: stripUnusedNodeFields },
  pods: { path: '/api/v1/pods', parse: parsePod, trim: stripUnusedPodFields },
  policies: {
    path: '/apis/networking.k8s.io/v1/networkpolicies',
    parse: parsePolicy,
    policyType: { apiVersion: 'networking.k8s.io/v1', kind: 'NetworkPolicy' },
  },
  clusternetworkpolicies: {
    path: `/apis/${CLUSTER_POLICY_API.apiVersion}/${CLUSTER_POLICY_API.resource}`,
    isOptional: true,
    parse: parseClusterPolicy,
    policyType: { apiVersion: CLUSTER_POLICY_API.apiVersion, kind: 'ClusterNetworkPolicy' },
  },
};
export const SECONDARY_NETWORK_RESOURCES: WatchedClusterResources = {
  ...PRIMARY_NETWORK_RESOURCES,
  pods: { ...PRIMARY_NETWORK_RESOURCES.pods, parse: parseSecondNetworkPod },
  // ClusterNetworkPolicy applies only to the primary network.
  clusternetworkpolicies: { path: null, parse: parseClusterPolicy },
  policies: {
    path: '/apis/k8s.cni.cncf.io/v1beta1/multi-networkpolicies',
    isOptional: true,
    parse: parseMultiNetworkPolicy,
    isRelevant: isPolicyForSecondNetwork,
    policyType: { apiVersion: 'k8s.cni.cncf.io/v1beta1', kind: 'MultiNetworkPolicy' },
  },
};
const NAMESPACED: ReadonlySet<ClusterObjectKind> = new Set(['pods', 'policies']);
/**
 * Maximum number of invalid objects to show in the status output. Additional invalid objects are
 * only counted and logged. Policies are exempt, so that no other object can hide one.
 */
const MAX_PROBLEMS = 1000;
/**
 * Maximum number of log lines about invalid Kubernetes objects when processing one full list from
 * the API server. Further invalid objects are still counted and shown in the status output.
 */
const MAX_LINES = 50;

interface ObjectSource<T> extends Pick<WatchedResource, 'isOptional'> {
  /** The resource's URL path, or null if the resource is not watched. */
  readonly path: string | null;
  readonly parse: (raw: unknown, ipv6Mapping: Ipv4ToIpv6Mapping) => ObjectParseResult<T>;
  /**
   * Removes the unused fields from a Kubernetes object to save memory. It is provided only for pods
   * and nodes, which are large and numerous.
   */
  readonly trim?: (raw: unknown) => unknown;
  /**
   * Reports whether a Kubernetes object is relevant to Weave Net. Other objects are ignored. If
   * this function is omitted, all objects are relevant.
   */
  readonly isRelevant?: (raw: unknown) => boolean;
  /** The API type, if the objects are policies. Problems with policies are reported as events. */
  readonly policyType?: { readonly apiVersion: string; readonly kind: string };
}

type WatchedClusterResources = {
  readonly [K in ClusterObjectKind]: ObjectSource<ClusterObjectTypes[K]>;
};

interface ObjectProblem extends InvalidKubernetesObjectReport {
  /** The warning for the user, or null if the object is not a policy. */
  readonly warning: PolicyWarning | null;
}

export class ClusterObjectLoader {
  /** The number of invalid Kubernetes objects that have been skipped or corrected since startup. */
  problemsSinceStart = 0;
  readonly #context: HostContext;
  readonly #sources: WatchedClusterResources;
  readonly #cluster: ClusterState;
  /**
   * The Kubernetes objects that are currently invalid, keyed by resource kind and object name.
   * Apart from policies, it holds at most MAX_PROBLEMS entries.
   */
  readonly #problems = createFactMap<string, ObjectProblem>();

  constructor(context: HostContext, sources: WatchedClusterResources, cluster: ClusterState) {
    this.#context = context;
    this.#sources = sources;
    this.#cluster = cluster;
  }

  problems(): readonly InvalidKubernetesObjectReport[] {
    const sorted = [...this.#problems].sort(([a], [b]) => (a < b ? -1 : 1));
    return sorted.map(([, { warning: _, ...report }]) => report);
  }

  /** Returns a warning for each policy that is ignored, or is not enforced exactly as written. */
  policyWarnings(): PolicyWarning[] {
    return [...this.#problems.values()].flatMap(({ warning }) => warning ?? []);
  }

  sink<K extends ClusterObjectKind>(kind: K): ReflectorSink {
    return {
      trim: (object) => this.#sources[kind].trim?.(object) ?? object,
      replaceAll: (objects) => this.#replaceAll(kind, objects),
      set: (object) => this.#set(kind, object),
      remove: (object) => this.#remove(kind, object),
    };
  }

  #replaceAll<K extends ClusterObjectKind>(kind: K, raws: readonly unknown[]): void {
    const { parse, isRelevant = () => true } = this.#sources[kind];
    const relevant = raws.filter(isRelevant);
    const names = new Set(relevant.map(objectName));
    for (const [key, problem] of this.#problems) {
      if (problem.kind === kind && !names.has(problem.name)) this.#problems.delete(key);
    }
    const objects: ClusterObjectTypes[K][] = [];
    let lines = 0;
    for (const raw of relevant) {
      const parsed = parse(raw, this.#context.hostDeps.ipv6Mapping);
      if (parsed.ok) objects.push(parsed.value);
      if (this.#recordProblem(kind, raw, parsed, lines < MAX_LINES)) lines += 1;
    }
    this.#cluster.replaceAll(kind, objects);
  }

  #set<K extends ClusterObjectKind>(kind: K, raw: unknown): void {
    const { parse, isRelevant } = this.#sources[kind];
    if (isRelevant?.(raw) === false) {
      this.#remove(kind, raw);
      return;
    }
    const parsed = parse(raw, this.#context.hostDeps.ipv6Mapping);
    this.#recordProblem(kind, raw, parsed, true);
    if (parsed.ok) this.#cluster.set(kind, parsed.value);
    else this.#removeFrom(kind, raw);
  }

  #remove(kind: ClusterObjectKind, raw: unknown): void {
    this.#problems.delete(problemKey(kind, objectName(raw)));
    this.#removeFrom(kind, raw);
  }

  /**
   * Removes an object using only its metadata, so that even an object that fails to parse can be
   * removed.
   */
  #removeFrom(kind: ClusterObjectKind, raw: unknown): void {
    const { name, namespace, uid, version } = readMetadata(raw);
    const isNamespaced = NAMESPACED.has(kind);
    this.#cluster.delete(kind, {
      name,
      uid,
      version,
      namespace: isNamespaced ? namespace || 'default' : '',
    });
  }

  /**
   * Updates the list of invalid Kubernetes objects with the result of parsing one object. Returns
   * true if the object has a problem that was not known before.
   */
  #recordProblem(
    kind: ClusterObjectKind,
    raw: unknown,
    parsed: ObjectParseResult<unknown>,
    shouldLog: boolean,
  ): boolean {
    const name = objectName(raw);
    const key = problemKey(kind, name);
    if (parsed.ok && parsed.warnings.length === 0) {
      this.#problems.delete(key);
      return false;
    }
    const reason = truncateText(parsed.ok ? parsed.warnings.join('; ') : parsed.reason, 300);
    const problem: ObjectProblem = {
      kind,
      name,
      skipped: !parsed.ok,
      code: parsed.ok ? 'corrected' : parsed.code,
      reason,
      warning: this.#policyWarning(kind, raw, !parsed.ok, reason),
    };
    const before = this.#problems.get(key);
    if (before !== undefined || problem.warning !== null || this.#problems.size < MAX_PROBLEMS)
      this.#problems.set(key, problem);
    // Report each problem only once. Otherwise, every status update of an invalid pod would log it
    // again.
    if (before?.reason === reason) return false;
    this.problemsSinceStart += 1;
    if (!shouldLog) return true;
    const { code } = problem;
    const text = parsed.ok
      ? 'applied a Kubernetes object after correcting or skipping its invalid fields'
      : 'ignoring an invalid Kubernetes object; all valid policies are still enforced';
    this.#context.env.log.warn(text, { kind, name, code, reason });
    return true;
  }

  #policyWarning(
    kind: ClusterObjectKind,
    raw: unknown,
    isIgnored: boolean,
    reason: string,
  ): PolicyWarning | null {
    const { policyType } = this.#sources[kind];
    if (policyType === undefined) return null;
    const { name, namespace, uid } = readMetadata(raw);
    const state = isIgnored ? 'is not enforced' : 'is not enforced as written';
    return {
      object: { ...policyType, namespace, name, uid },
      message: `${policyType.kind} ${objectName(raw)} ${state}: ${reason}`,
      isIgnored,
    };
  }
}

const problemKey = (kind: ClusterObjectKind, name: string): string => `${kind} ${name}`;

function objectName(raw: unknown): string {
  const { namespace, name } = readMetadata(raw);
  return truncateText(namespace === '' ? name : `${namespace}/${name}`, 300);
}

function readMetadata(raw: unknown) {
  const metadata = (raw as { metadata?: Readonly<Record<string, unknown>> } | null)?.metadata;
  const field = (key: string): string => {
    const value = metadata?.[key];
    return typeof value === 'string' ? value : '';
  };
  const version = parseResourceVersion(metadata?.['resourceVersion']);
  return { name: field('name'), namespace: field('namespace'), uid: field('uid'), version };
}
