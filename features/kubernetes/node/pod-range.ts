/**
 * Finds the pod range before the router starts, and keeps it on the node's disk and in the
 * `weave-net` ConfigMap. README.md explains the order of the sources.
 */
import * as z from 'zod';
import { StateFileName } from '../../../lib/api/host-resource-names.js';
import type { Env } from '../../../lib/core/env.js';
import { DurableFile } from '../../../lib/core/io/durable-file.js';
import { type Cidr, cidrsOverlap, formatCidr, isIpv6 } from '../../../lib/core/ip.js';
import { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.js';
import type { Problem } from '../../../lib/core/problem.js';
import { withRouteNetlink } from '../../../lib/sys/netlink/rtnetlink.js';
import type { IpamConfig } from '../../../workloads/addresses/options.js';
import { parseCidrs } from '../client/object-fields.js';
import type { Environment } from '../options.js';
import { POD_RANGE_DIFFERS } from '../problems.js';
import { choosePodRange, readKubeProxyRanges } from './choose-pod-range.js';
import type { ClusterApi } from './cluster-api.js';
import { type Annotations, decodeClusterRecord } from './cluster-record.js';
import type { ClusterMembershipController } from './membership-controller.js';
import type { NodeCheck } from './watch-check.js';

const ANNOTATION = 'weave-net/pod-range';
const NODES_TIMEOUT_MS = 10_000;
/** How often to check the ConfigMap while the number of nodes stays the same. */
const RECORD_INTERVAL_MS = 600_000;

export interface PodRangeDeps {
  /** An instance of its own, because `writeRecord` replaces the version that it last read. */
  readonly api: ClusterApi;
  readonly membership: ClusterMembershipController;
  /** Returns the IPv4 range in the state of an earlier router, or null if there is none. */
  readonly readStoredRange: () => Promise<string | null>;
  readonly processEnv: Environment;
  readonly env: Pick<Env, 'clock' | 'log'>;
}

export class PodRange {
  readonly #deps: PodRangeDeps;
  readonly #file: DurableFile<string>;

  constructor(dbPrefix: string, deps: PodRangeDeps) {
    this.#deps = deps;
    const path = dbPrefix + StateFileName.podRange;
    this.#file = new DurableFile({ path, schema: z.string() }, deps.env);
  }

  /**
   * Returns the range that applies unless the user has set another, or an empty string if only the
   * user's is known. Only a node that has never been set up needs the API server for this.
   * @throws {Error} If the range is not known yet. The caller should retry.
   */
  async find(): Promise<string> {
    return this.#file.peek() ?? (await this.#record((all) => all[ANNOTATION] || this.#decide(all)));
  }

  async #decide(annotations: Annotations): Promise<string> {
    const { api, membership, readStoredRange, processEnv } = this.#deps;
    const stored = await readStoredRange();
    if (stored !== null) return stored;
    if (!(await membership.waitForNodes(NODES_TIMEOUT_MS)))
      throw new Error('the API server has not listed the nodes');
    if (membership.hasOtherWeaveNodes() || decodeClusterRecord(annotations).peers.length > 0) {
      if (processEnv['IPALLOC_RANGE']) return '';
      throw new Error(
        'Weave Net has run in this cluster before, but no node has recorded its pod range yet; if no other node runs this version, set IPALLOC_RANGE',
      );
    }
    const { nodes, pods } = membership.addressRanges();
    const services = [...(await api.serviceRanges()), processEnv['KUBERNETES_SERVICE_HOST'] ?? ''];
    return choosePodRange({
      proxy: await readKubeProxyRanges(),
      slices: parseCidrs(pods),
      taken: parseCidrs([...nodes, ...services]),
      routes: withRouteNetlink((netlink) => netlink.routes(4).map((route) => route.destination)),
    });
  }

  /** Records a range with a conditional update, and decides again if another node wrote first. */
  async #record(decide: (annotations: Annotations) => string | Promise<string>): Promise<string> {
    const { api } = this.#deps;
    for (;;) {
      const annotations = (await api.readRecord())?.annotations ?? {};
      const range = await decide(annotations);
      if (range === '' || range === annotations[ANNOTATION]) return range;
      if ((await api.writeRecord({ ...annotations, [ANNOTATION]: range })) !== null) return range;
    }
  }

  /**
   * Returns the periodic checks for the range that the router uses. Run them only once the node is
   * set up, so that a wrong setting is not saved and a rollback can undo it.
   */
  checks({
    universe,
    ipv6Range,
  }: Pick<IpamConfig, 'universe' | 'ipv6Range'>): Readonly<Record<string, NodeCheck>> {
    const { membership, env } = this.#deps;
    const pods = [universe, new Ipv4ToIpv6Mapping(ipv6Range).range ?? []].flat();
    const range = pods.map(formatCidr).join();
    let recordedAt = '';
    return {
      'save the pod range': async () => {
        if (this.#file.peek() !== range) await this.#file.replace(range);
        return null;
      },
      'record the pod range': async () => {
        // Check when a node joins, because it waits for the range if the ConfigMap was lost.
        const period = Math.floor(env.clock.nowMs() / RECORD_INTERVAL_MS);
        const now = `${period} ${membership.nodeCount()}`;
        if (now === recordedAt || membership.ownNode() === undefined) return null;
        // The next check tries again. The membership controller reports an unreachable ConfigMap.
        if (await this.#record(() => range).catch(() => null)) recordedAt = now;
        return null;
      },
      'check kube-proxy': async () => findRangeMismatch(pods, await readKubeProxyRanges()),
    };
  }
}

/** Returns a warning if kube-proxy takes pods for clients outside the cluster. */
export function findRangeMismatch(pods: readonly Cidr[], proxy: readonly Cidr[]): Problem | null {
  const used = pods.filter((a) => proxy.some((b) => isIpv6(a.address) === isIpv6(b.address)));
  const isCovered = (range: Cidr): boolean =>
    proxy.some((other) => other.prefixLength <= range.prefixLength && cidrsOverlap(other, range));
  if (used.every(isCovered)) return null;
  const [ours, theirs] = [used, proxy].map((ranges) => ranges.map(formatCidr).join());
  return POD_RANGE_DIFFERS.create(
    'pods',
    `pods use ${ours}, but kube-proxy's cluster CIDR is ${theirs}, so it treats them as clients outside the cluster`,
    `set kube-proxy's clusterCIDR (--cluster-cidr) to ${ours}, and restart kube-proxy`,
  );
}
