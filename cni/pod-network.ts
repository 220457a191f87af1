/** Interfaces of pods: from what a runtime says to a network namespace and a plan for its port. */
import { existsSync } from 'node:fs';
import { ATTACHMENT_PREFIX, attachmentOf, CniCode, CniError } from '../api/cni.js';
import { type Cidr, formatCidr } from '../core/ip.js';
import { formatMac } from '../core/mac.js';
import type { HostModules, NetnsHandle } from '../host/linux/host-modules.js';
import { podPortName } from '../host/linux/interface-names.js';
import type { LinkState } from '../host/linux/link-state.js';
import type { Connector, ConnectPlan } from '../workloads/registry/connect.js';
import type { ResultInterface } from './result.js';

export type PodPlan = Pick<ConnectPlan, 'pod' | 'routes' | 'mac' | 'mtu' | 'hairpin'> & {
  /** Identifies the attachment: alias of the interface on the host. */
  readonly ident: string;
  readonly netns: string;
  readonly ifName: string;
  /** Of both families. */
  readonly addresses: readonly Cidr[];
};

export interface AttachedPod {
  /** The end on the host, then the end in the pod. */
  readonly interfaces: readonly ResultInterface[];
  /** Destinations to which another interface of the pod has the route already. */
  readonly routedElsewhere: readonly Cidr[];
}

/**
 * An interface on the bridge, whoever has asked for it. Without rules for its port, as where the
 * kernel refuses them, only its name is known.
 */
export interface ConnectedPod {
  /** The name of the interface inside the pod. */
  readonly interface: string;
  readonly mac: string;
  /** The addresses of the interface, without prefix lengths. */
  readonly ips: readonly string[];
  /** Name in the CNI configuration. */
  readonly network: string;
  /** By which the container runtime knows the pod. */
  readonly containerId: string;
  /** As in `CniRequest`; empty: not known. */
  readonly pod: string;
}

export interface PodNetworkOptions {
  readonly bridge: string;
  readonly procPath: string;
}

export type PodNetworkDeps = Pick<HostModules, 'ip' | 'netns'> & {
  readonly connector: Connector;
};

/** On this host's bridge. */
export class PodNetwork {
  readonly bridge: string;
  readonly #procPath: string;
  readonly #deps: PodNetworkDeps;

  constructor({ bridge, procPath }: PodNetworkOptions, deps: PodNetworkDeps) {
    this.bridge = bridge;
    this.#procPath = procPath;
    this.#deps = deps;
  }

  /** Addresses of the bridge. @throws {CniError} when there is no bridge. */
  bridgeAddresses(): readonly Cidr[] {
    const { ip, netns } = this.#deps;
    const link = ip.link(netns.host, this.bridge);
    if (link !== null) return link.addresses;
    const text = `the bridge ${this.bridge} does not exist`;
    throw new CniError(CniCode.notAvailable, text, 'the router creates it again within seconds');
  }

  /**
   * Makes the pair, or completes the one that an earlier call of the same `ident` made. A failure
   * leaves no interface that was not there before. @throws {CniError}
   */
  async attach({ ident, netns: path, ifName, ...wishes }: PodPlan): Promise<AttachedPod> {
    const netns = this.#open(path);
    try {
      const { port, link, routedElsewhere } = await this.#deps.connector.attach({
        ...wishes,
        netns,
        interfaceName: ifName,
        alias: ident,
        guardsMulticast: false,
      });
      const inner = { name: ifName, mac: link.mac, sandbox: path };
      return { interfaces: [{ name: port.name, mac: port.mac }, inner], routedElsewhere };
    } finally {
      netns.close();
    }
  }

  /** @returns null if the pod's interface is not there or not on the bridge. */
  addresses(ident: string, path: string, ifName: string): readonly string[] | null {
    const netns = this.#open(path);
    try {
      const found = this.#deps.connector.find(netns, ifName, ident);
      if (found === null || found.port.master !== this.bridge) return null;
      if (!found.port.up || !found.link.up) return null;
      return found.link.addresses.map(formatCidr);
    } finally {
      netns.close();
    }
  }

  connectedPods(): readonly ConnectedPod[] {
    const ports = new Map(this.#deps.connector.podPorts().map((port) => [port.name, port]));
    return this.#ports(ATTACHMENT_PREFIX).flatMap(({ alias, name }) => {
      const attachment = attachmentOf(alias);
      if (attachment === null) return [];
      const { network, containerId, ifName } = attachment;
      const port = ports.get(name);
      const mac = port === undefined ? '' : formatMac(port.mac);
      const ips = port?.addresses ?? [];
      return [{ network, containerId, pod: port?.pod ?? '', interface: ifName, mac, ips }];
    });
  }

  /** Of a pod, whoever has made them. @throws {CniError} */
  interfaceNames(path: string): readonly string[] {
    const netns = this.#open(path);
    try {
      return this.#deps.ip.links(netns).map(({ name }) => name);
    } finally {
      netns.close();
    }
  }

  /** @returns identifiers with a prefix, of all attachments whose namespaces still exist. */
  idents(prefix: string): readonly string[] {
    return this.#ports(prefix).map(({ alias }) => alias);
  }

  /** @returns those of the attachments that have no interface. */
  missing(idents: readonly string[]): readonly string[] {
    const { ip, netns } = this.#deps;
    const present = new Set(ip.links(netns.host).map(({ name }) => name));
    return idents.filter((ident) => !present.has(podPortName(ident)));
  }

  /** Removes the interface by its end on the host. Idempotent; gone when it resolves. */
  async remove(ident: string): Promise<void> {
    const { ip, netns, connector } = this.#deps;
    const port = ip.link(netns.host, podPortName(ident));
    if (port !== null) await connector.detach(port);
  }

  #ports(prefix: string): LinkState[] {
    const { ip, netns } = this.#deps;
    return ip.links(netns.host).filter(({ alias }) => alias.startsWith(prefix));
  }

  #open(path: string): NetnsHandle {
    const { netns } = this.#deps;
    let handle: NetnsHandle;
    try {
      handle = netns.open(netnsPaths(path, this.#procPath).find(existsSync) ?? path);
    } catch (error) {
      const text = `CNI_NETNS: error accessing namespace "${path}"`;
      throw new CniError(CniCode.invalidEnvironment, text, String(error));
    }
    if (handle.inode !== netns.host.inode) return handle;
    handle.close();
    const text = `CNI_NETNS: "${path}" is the network namespace of the host, not that of a pod`;
    throw new CniError(CniCode.invalidEnvironment, text);
  }
}

/**
 * Where the network namespace of a pod is, as the container runtime of the host names it. Seen from
 * inside a container, the host's files are below the root of its first process, and its process ids
 * count only in its own /proc.
 * @param procPath `--proc-path`.
 * @returns paths for this process; the first that exists counts.
 */
export function netnsPaths(path: string, procPath: string): readonly string[] {
  const process = /^\/proc\/(?=\d)/.exec(path);
  if (process !== null) return [`${procPath}/${path.slice(process[0].length)}`];
  // An absolute link such as /var/run -> /run would lead back into our own files.
  const direct = path.replace(/^\/var\/run\//, '/run/');
  return [path, `${procPath}/1/root${direct}`, `${procPath}/1/root${path}`];
}
