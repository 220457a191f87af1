/**
 * Creates, inspects and removes pod interfaces, given the network namespace paths that a container
 * runtime supplies.
 */

import { existsSync } from 'node:fs';
import { deriveIfbName, derivePodVethName } from '../../host/linux/interface-names.ts';
import type { BandwidthLimits } from '../../host/linux/limit-bandwidth.ts';
import type { LinkState } from '../../host/linux/link-state.ts';
import type { NetnsHandle } from '../../host/linux/netns-manager.ts';
import {
  CNI_ATTACHMENT_ID_PREFIX,
  CniError,
  CniErrorCode,
  parseCniAttachmentId,
} from '../../lib/api/cni-endpoint.ts';
import { type Cidr, formatCidr } from '../../lib/core/ip.ts';
import { formatMac } from '../../lib/core/mac.ts';
import type { FeatureContext } from '../context.ts';
import type { WorkloadInterfaceSpec } from '../registry/workload-connector.ts';
import type { CniResultInterface } from './result.ts';

export type PodInterfaceSpec = Pick<
  WorkloadInterfaceSpec,
  'pod' | 'routes' | 'mac' | 'mtu' | 'hairpin'
> & {
  /**
   * The ID of the CNI attachment. It is stored in the interface alias of the host end of the veth
   * pair.
   */
  readonly ident: string;
  readonly netns: string;
  readonly ifName: string;
  /** The pod's IPv4 and IPv6 addresses. */
  readonly addresses: readonly Cidr[];
  readonly bandwidth: BandwidthLimits;
};

export interface PodAttachResult {
  /** The host end of the veth pair, followed by the pod end. */
  readonly interfaces: readonly CniResultInterface[];
  /**
   * The destinations of requested routes that were not installed, because the pod already has a
   * route to them through another interface.
   */
  readonly routedElsewhere: readonly Cidr[];
}

/**
 * A pod interface that is attached to the bridge.
 *
 * The `mac`, `ips` and `pod` fields are recorded when the firewall rules for the pod's bridge port
 * are installed. These fields are empty if the rules were never installed.
 */
export interface AttachedPodInterface {
  /** The name of the interface inside the pod. */
  readonly interface: string;
  readonly mac: string;
  /** The addresses of the interface, without prefix lengths. */
  readonly ips: readonly string[];
  /** The network name from the CNI configuration. */
  readonly network: string;
  /** The container runtime's ID for the pod. */
  readonly containerId: string;
  /**
   * The identifier of the pod, copied from the `pod` field of the CNI request. Empty if unknown.
   */
  readonly pod: string;
}

/** Manages the pod interfaces on this host's bridge. */
export class PodNetwork {
  readonly #context: FeatureContext;

  constructor(context: FeatureContext) {
    this.#context = context;
  }

  /**
   * Returns the bridge's addresses.
   * @throws {CniError} If the bridge does not exist.
   */
  bridgeAddresses(): readonly Cidr[] {
    const { ip, netns } = this.#context.hostDeps;
    const { bridge } = this.#context.config;
    const link = ip.link(netns.host, bridge);
    if (link !== null) return link.addresses;
    const text = `the bridge ${bridge} does not exist`;
    throw new CniError(
      CniErrorCode.notAvailable,
      text,
      'the router will recreate the bridge within a few seconds',
    );
  }

  /**
   * Creates the pod's veth pair. If an earlier call with the same `ident` already created the pair,
   * only the remaining configuration is applied. On failure, any newly created interface is
   * removed.
   * @throws {CniError} If the network namespace is invalid.
   */
  async attach({
    ident,
    netns: path,
    ifName,
    bandwidth,
    ...settings
  }: PodInterfaceSpec): Promise<PodAttachResult> {
    using netns = this.#openNetns(path);
    const { port, link, routedElsewhere } = await this.#context.connector.attach({
      ...settings,
      netns,
      interfaceName: ifName,
      alias: ident,
      guardsMulticast: false,
    });
    try {
      this.#context.hostDeps.ip.limitBandwidth(port.name, bandwidth);
    } catch (error) {
      await this.remove(ident);
      throw error;
    }
    const inner = { name: ifName, mac: link.mac, sandbox: path };
    return { interfaces: [{ name: port.name, mac: port.mac }, inner], routedElsewhere };
  }

  /**
   * Returns the IP addresses of a pod's interface. Returns null if the interface is missing, is
   * down, or is not attached to the bridge.
   */
  addresses(ident: string, path: string, ifName: string): readonly string[] | null {
    using netns = this.#openNetns(path);
    const found = this.#context.connector.find(netns, ifName, ident);
    if (found === null || found.port.master !== this.#context.config.bridge) return null;
    if (!found.port.up || !found.link.up) return null;
    return found.link.addresses.map(formatCidr);
  }

  connectedPods(): readonly AttachedPodInterface[] {
    const ports = new Map(this.#context.connector.podPorts().map((port) => [port.name, port]));
    return this.#bridgePorts(CNI_ATTACHMENT_ID_PREFIX).flatMap(({ alias, name }) => {
      const attachment = parseCniAttachmentId(alias);
      if (attachment === null) return [];
      const { network, containerId, ifName } = attachment;
      const port = ports.get(name);
      const mac = port === undefined ? '' : formatMac(port.mac);
      const ips = port?.addresses ?? [];
      return [{ network, containerId, pod: port?.pod ?? '', interface: ifName, mac, ips }];
    });
  }

  /**
   * Returns the names of all interfaces in a pod's network namespace.
   * @throws {CniError} If the namespace is invalid.
   */
  interfaceNames(path: string): readonly string[] {
    using netns = this.#openNetns(path);
    return this.#context.hostDeps.ip.links(netns).map(({ name }) => name);
  }

  /**
   * Lists the CNI attachments whose veth interface exists on the host, and returns their IDs. Only
   * IDs that start with `prefix` are included.
   */
  attachmentIdents(prefix: string): readonly string[] {
    return this.#bridgePorts(prefix).map(({ alias }) => alias);
  }

  /**
   * Filters a list of CNI attachment IDs, and returns the IDs whose veth interface does not exist
   * on the host.
   */
  findMissingIdents(idents: readonly string[]): readonly string[] {
    const { ip, netns } = this.#context.hostDeps;
    const present = new Set(ip.links(netns.host).map(({ name }) => name));
    return idents.filter((ident) => !present.has(derivePodVethName(ident)));
  }

  /**
   * Deletes a pod's veth pair and the IFB device of its bandwidth limit, if they exist. Resolves
   * once they have been removed.
   */
  async remove(ident: string): Promise<void> {
    const { ip, netns } = this.#context.hostDeps;
    const portName = derivePodVethName(ident);
    const port = ip.link(netns.host, portName);
    if (port !== null) await this.#context.connector.detach(port);
    const ifb = ip.link(netns.host, deriveIfbName(portName));
    if (ifb !== null) await ip.remove(ifb.index);
  }

  #bridgePorts(prefix: string): LinkState[] {
    const { ip, netns } = this.#context.hostDeps;
    return ip.links(netns.host).filter(({ alias }) => alias.startsWith(prefix));
  }

  #openNetns(path: string): NetnsHandle {
    const { netns } = this.#context.hostDeps;
    let handle: NetnsHandle;
    try {
      handle = netns.open(
        listNetnsPathCandidates(path, this.#context.config.procPath).find(existsSync) ?? path,
      );
    } catch (error) {
      const text = `CNI_NETNS: error accessing namespace "${path}"`;
      throw new CniError(CniErrorCode.invalidEnvironment, text, String(error));
    }
    if (handle.inode !== netns.host.inode) return handle;
    handle.close();
    const text = `CNI_NETNS: "${path}" is the host's network namespace, not a pod's`;
    throw new CniError(CniErrorCode.invalidEnvironment, text);
  }
}

/**
 * Translates a network namespace path from the container runtime into a list of paths to try, in
 * order. The translation is needed when the router runs in a container. The host's files are then
 * visible only under /proc/1/root, and host PIDs are valid only in the host's /proc.
 * @param procPath The path at which the host's /proc is mounted (the `--proc-path` option).
 */
export function listNetnsPathCandidates(path: string, procPath: string): readonly string[] {
  const process = /^\/proc\/(?=\d)/.exec(path);
  if (process !== null) return [`${procPath}/${path.slice(process[0].length)}`];
  // Replace /var/run with /run. On the host, /var/run is an absolute symlink to /run, and following
  // it would lead to /run in the router's own container.
  const direct = path.replace(/^\/var\/run\//, '/run/');
  return [path, `${procPath}/1/root${direct}`, `${procPath}/1/root${path}`];
}
