/**
 * Finds the pod range before the router starts, and keeps it on the node's disk and in the
 * `weave-net` ConfigMap. README.md explains the order of the sources. A pod range is written as
 * Kubernetes writes it: an IPv4 CIDR, optionally followed by a comma and an IPv6 CIDR.
 */

import * as z from 'zod';
import { readTunnelRoutes } from '../../../host/linux/other-tunnels.ts';
import { StateFileName } from '../../../lib/api/host-resource-names.ts';
import { createHttpTransport } from '../../../lib/api/io/http-transport.ts';
import { DurableFile } from '../../../lib/core/io/durable-file.ts';
import {
  type Cidr,
  cidrCovers,
  cidrsOverlap,
  formatCidr,
  isIpv6,
  networkOf,
  selectFamily,
} from '../../../lib/core/ip.ts';
import { DERIVED_IPV6_PREFIX_BITS, Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { withRouteNetlink } from '../../../lib/sys/netlink/rtnetlink.ts';
import type { IpamConfig } from '../../../workloads/addresses/options.ts';
import { parseCidrs } from '../client/object-fields.ts';
import { POD_RANGE_DIFFERS } from '../problems.ts';
import { ClusterApi } from './cluster-api.ts';
import { type Annotations, adviseStartingOver, isFoundingOpen } from './cluster-record.ts';
import type { NodeCheck, NodeContext } from './context.ts';

const ANNOTATION = 'weave-net/pod-range';
/** How often to check the ConfigMap while the number of nodes stays the same. */
const RECORD_INTERVAL_MS = 600_000;
/** The ranges to try if the cluster names no usable one. The last is reserved by RFC 2544. */
const FALLBACK_RANGES = ['10.32.0.0/12', '10.160.0.0/12', '172.30.0.0/16', '198.18.0.0/16'];
/** The size of the cluster CIDR in every distribution that has a default. */
const USUAL_PREFIX_BITS = 16;
/**
 * The default addresses of kube-proxy's metrics server. Any local user can listen there, so
 * `isDefault` makes the transport check that the listener is root's.
 */
const KUBE_PROXY = ['127.0.0.1', '::1'].map(
  (host) => ({ kind: 'tcp', host, port: 10249, isDefault: true }) as const,
);

/** Returns the IPv4 range in the state of an earlier router, or null if there is none. */
export type ReadStoredRange = () => Promise<string | null>;

export class PodRange {
  readonly #context: NodeContext;
  readonly #readStoredRange: ReadStoredRange;
  readonly #file: DurableFile<string>;

  constructor(context: NodeContext, readStoredRange: ReadStoredRange) {
    // Use a separate `ClusterApi`, because `writeRecord` replaces the version that it last read.
    this.#context = { ...context, api: new ClusterApi(context.client) };
    this.#readStoredRange = readStoredRange;
    const path = context.config.dbPrefix + StateFileName.podRange;
    this.#file = new DurableFile(path, z.string(), context.env);
  }

  /**
   * Returns the range that applies unless the user has set another, or an empty string if only the
   * user's is known. Only a node that has never been set up needs the API server for this.
   * @throws {Error} If the range is not known yet. The caller should retry.
   */
  async find(): Promise<string> {
    return this.#file.peek() ?? (await this.#record((all) => all[ANNOTATION] || this.#decide()));
  }

  async #decide(): Promise<string> {
    const { api, membership, identity, processEnv } = this.#context;
    const stored = await this.#readStoredRange();
    if (stored !== null) return stored;
    const annotations = await identity.createRecord();
    if (!isFoundingOpen(annotations)) {
      if (processEnv['IPALLOC_RANGE']) return '';
      throw new Error(
        `Weave Net has run in this cluster before, but no node has recorded its pod range yet; if the other nodes run Weave Net 2, set IPALLOC_RANGE. ${adviseStartingOver(annotations)}`,
      );
    }
    const { nodes, pods } = membership.nodes.addressRanges();
    const services = [...(await api.serviceRanges()), processEnv['KUBERNETES_SERVICE_HOST'] ?? ''];
    return choosePodRange({
      proxy: await readKubeProxyRanges(),
      slices: parseCidrs(pods),
      taken: parseCidrs([...nodes, ...services]),
      routes: withRouteNetlink((netlink) =>
        [...netlink.routes(4), ...readTunnelRoutes(netlink, netlink.links())].map(
          (route) => route.destination,
        ),
      ),
    });
  }

  /** Records a range with a conditional update, and decides again if another node wrote first. */
  async #record(decide: (annotations: Annotations) => string | Promise<string>): Promise<string> {
    const { api } = this.#context;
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
    const { membership, env } = this.#context;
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
        const now = `${period} ${membership.nodes.count}`;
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
  const isCovered = (range: Cidr): boolean => proxy.some((other) => cidrCovers(other, range));
  if (used.every(isCovered)) return null;
  const [ours, theirs] = [used, proxy].map((ranges) => ranges.map(formatCidr).join());
  return POD_RANGE_DIFFERS.create(
    'pods',
    `pods use ${ours}, but kube-proxy's cluster CIDR is ${theirs}, so it treats them as clients outside the cluster`,
    `set kube-proxy's clusterCIDR (--cluster-cidr) to ${ours}, and restart kube-proxy`,
  );
}

interface ClusterAddresses {
  /** kube-proxy's cluster CIDRs. */
  readonly proxy: readonly Cidr[];
  /** The Nodes' `podCIDRs`, which are slices of the cluster CIDR. */
  readonly slices: readonly Cidr[];
  /** The addresses of nodes and Services. */
  readonly taken: readonly Cidr[];
  /**
   * The destinations of this host's routes. They don't rule out the cluster's own range, in which a
   * previous network plugin leaves routes until the next reboot.
   */
  readonly routes: readonly Cidr[];
}

/**
 * Chooses the pod range of a new cluster. If every candidate is taken, it returns the first
 * fallback, so that the router's startup checks name the conflict.
 */
export function choosePodRange({ proxy, slices, taken, routes }: ClusterAddresses): string {
  const findFree = (ranges: readonly Cidr[], others: readonly Cidr[]): string | undefined =>
    ranges
      .filter((range) => !others.some((other) => cidrsOverlap(range, other)))
      .map(formatCidr)[0];
  const own = [...selectFamily(4, proxy), ...widen(selectFamily(4, slices))].map(networkOf);
  // A VPN's two /1 routes are a default route.
  const routed = [...taken, ...routes.filter(({ prefixLength }) => prefixLength > 1)];
  const ipv4 = findFree(own, taken) ?? findFree(parseCidrs(FALLBACK_RANGES), routed);
  // Pods use only one /96, which fits in any node's slice.
  const ipv6 = selectFamily(6, [...proxy, ...slices])
    .filter((range) => range.prefixLength <= DERIVED_IPV6_PREFIX_BITS)
    .map((range) => ({ ...networkOf(range), prefixLength: DERIVED_IPV6_PREFIX_BITS }));
  return [ipv4 ?? FALLBACK_RANGES[0], findFree(ipv6, taken) ?? []].flat().join();
}

/** Guesses the cluster CIDR: the smallest network of at least the usual size around all slices. */
function widen(slices: readonly Cidr[]): Cidr[] {
  if (slices[0] === undefined) return [];
  const range = { address: slices[0].address, prefixLength: USUAL_PREFIX_BITS };
  while (!slices.every((slice) => cidrsOverlap(range, slice))) range.prefixLength -= 1;
  return [range];
}

/**
 * Returns the cluster CIDRs of this node's kube-proxy, or none if it does not respond. k3s and
 * MicroK8s publish this setting in no API object, but every kube-proxy serves it on loopback.
 */
export const readKubeProxyRanges = (): Promise<readonly Cidr[]> =>
  createHttpTransport(KUBE_PROXY)
    .send({ method: 'GET', path: '/configz' })
    .then(({ body }) => parseKubeProxyRanges(body))
    .catch(() => []);

/**
 * Parses the response of `/configz`. Depending on the version, the field is `ClusterCIDR`,
 * `clusterCIDR` or the list `DetectLocal.ClusterCIDRs`.
 * Source: kubernetes/kubernetes, cmd/kube-proxy/app/server.go and issue 137426.
 */
export function parseKubeProxyRanges(body: string): readonly Cidr[] {
  // In k3s and MicroK8s, the response also describes the other components of the process.
  const config = JSON.stringify(JSON.parse(body)['kubeproxy.config.k8s.io']);
  // In these modes, kube-proxy recognises pods by their interface and ignores the CIDRs.
  if (/"detectLocalMode":"(BridgeInterface|InterfaceNamePrefix)"/i.test(config)) return [];
  return parseCidrs(/"clusterCIDRs?":(\[.*?\]|".*?")/i.exec(config)?.[1]?.split(/[", ]/) ?? []);
}
