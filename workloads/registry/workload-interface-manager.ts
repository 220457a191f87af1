/**
 * Implements the network interface operations of `weave attach`: resolves a target to a network
 * namespace, and configures the `ethwe` interface in that namespace. Source:
 * spec/weave-net-2/host-network.md 4.
 */

import { LRUCache } from 'lru-cache';
import type { HostDeps } from '../../host/linux/host-deps.ts';
import {
  deriveWorkloadVethName,
  WORKLOAD_INTERFACE_NAME,
} from '../../host/linux/interface-names.ts';
import type { NetnsHandle, NetnsManager } from '../../host/linux/netns-manager.ts';
import { cidrListIncludesCidr, parseInterfaceCidr } from '../../lib/core/cidr-validation.ts';
import { isResourceExhaustion, RequestError } from '../../lib/core/errors.ts';
import { assertCanEnterNamespaces } from '../../lib/core/io/router-requirements.ts';
import { type Cidr, formatCidr } from '../../lib/core/ip.ts';
import { MAX_BRIDGE_PORTS } from '../../lib/core/limits.ts';
import { MULTICAST_ROUTE, type WorkloadConnector } from './workload-connector.ts';

export const EXPECTED_TARGET =
  'expected the name or path of a network namespace, a process id or a container id';
const MAX_TARGET_LENGTH = 4096;
/** The number of digits in the largest PID (PID_MAX_LIMIT is 2^22). */
const MAX_PID_DIGITS = 7;

/** The properties of a workload that address allocation needs. */
export interface WorkloadIdentity {
  /** The ID under which the workload's addresses are allocated. */
  readonly ident: string;
  /** The name of the host end of the workload's veth pair. The pair may not exist yet. */
  readonly portName: string;
  /**
   * The current addresses of the workload's interface. IPv6 addresses that were derived from one of
   * its IPv4 addresses are omitted.
   */
  readonly addresses: readonly Cidr[];
  /** Whether the interface exists without an address, because an attach was interrupted. */
  readonly isHalfAttached: boolean;
}

/**
 * Attaches and detaches workloads. Each workload is specified by a target: a network namespace, a
 * PID or a container. Every method throws `RequestError` if the target is not a workload.
 */
export class WorkloadInterfaceManager {
  readonly #connector: WorkloadConnector;
  readonly #deps: HostDeps;

  constructor(connector: WorkloadConnector, deps: HostDeps) {
    this.#connector = connector;
    this.#deps = deps;
  }

  /** Returns a target's identity and current addresses, without changing anything. */
  async identify(target: string): Promise<WorkloadIdentity> {
    const workload = await identifyTargetWorkload(target, this.#deps);
    using netns = workload.netns;
    const found = this.#connector.find(netns, WORKLOAD_INTERFACE_NAME, '');
    const addresses = this.#deps.ipv6Mapping.withoutDerived(found?.link.addresses ?? []);
    return {
      ident: workload.ident,
      addresses,
      portName: found?.port.name ?? deriveWorkloadVethName(netns.inode),
      isHalfAttached: found !== null && addresses.length === 0,
    };
  }

  /**
   * Adds addresses to a workload, and creates its interface if necessary. The call is idempotent,
   * and its changes are rolled back if it fails.
   * @param cidrs The addresses to add, at least one. For each IPv4 address, the derived IPv6
   *   address is added too.
   * @returns The requested addresses. If the interface already had an address, it is returned with
   *   its existing prefix length.
   */
  async attach(
    target: string,
    cidrs: readonly string[],
    { multicastRoute }: { readonly multicastRoute: boolean },
  ): Promise<{ readonly cidrs: readonly string[]; readonly changed: boolean }> {
    const addresses = cidrs.map(parseInterfaceCidr);
    if (addresses.length === 0) {
      throw new RequestError('address-missing', 'expected at least one address like 10.2.1.5/24');
    }
    return await this.#withTargetNetns(target, async (netns) => {
      const { link, routedElsewhere, changed } = await this.#connector.attach({
        netns,
        interfaceName: WORKLOAD_INTERFACE_NAME,
        alias: aliasOf(target),
        addresses: this.#deps.ipv6Mapping.withDerived(addresses),
        routes: multicastRoute ? [MULTICAST_ROUTE] : [],
        mac: null,
        mtu: null,
        pod: null,
        guardsMulticast: true,
        // Only pods need hairpin mode, so that they can reach themselves through a Service. Other
        // workloads would receive their own broadcasts, and a bridge inside the workload would then
        // learn MAC addresses on the wrong port.
        hairpin: false,
      });
      if (routedElsewhere.length > 0) {
        const text = 'workload already has a multicast route over another interface; keeping it';
        this.#deps.env.log.warn(text, { target });
      }
      const now = link.addresses;
      const attached = addresses.map(
        (cidr) => now.find(({ address }) => address === cidr.address) ?? cidr,
      );
      return { cidrs: attached.map(formatCidr), changed };
    });
  }

  /**
   * Removes addresses from a workload, and returns them. The interface is deleted along with its
   * last address.
   * @param cidrs The addresses exactly as returned by `identify`. An empty list means all of them.
   * @throws {RequestError} `link-not-found` or `address-not-attached`, in which case nothing was
   *   changed.
   */
  async detach(target: string, cidrs: readonly string[]): Promise<string[]> {
    const wanted = cidrs.map(parseInterfaceCidr);
    return await this.#withTargetNetns(target, async (netns) => {
      const found = this.#connector.find(netns, WORKLOAD_INTERFACE_NAME, '');
      if (found === null) {
        const text = `Link not found: "${target}" has no interface "${WORKLOAD_INTERFACE_NAME}"`;
        throw new RequestError('link-not-found', text, 409);
      }
      const { ipv6Mapping } = this.#deps;
      const addresses = ipv6Mapping.withoutDerived(found.link.addresses);
      const absent = wanted.find((cidr) => !cidrListIncludesCidr(addresses, cidr));
      if (absent !== undefined) {
        throw new RequestError(
          'address-not-attached',
          `cannot assign requested address: ${formatCidr(absent)} is not attached to "${target}"`,
          409,
        );
      }
      const isSelected = (cidr: Cidr): boolean =>
        wanted.length === 0 || cidrListIncludesCidr(wanted, cidr);
      const removed = addresses.filter(isSelected);
      await this.#connector.removeAddresses(netns, found, ipv6Mapping.withDerived(removed));
      return removed.map(formatCidr);
    });
  }

  async #withTargetNetns<T>(target: string, work: (netns: NetnsHandle) => Promise<T>): Promise<T> {
    using netns = await openTargetNetns(target, this.#deps);
    return await work(netns);
  }
}

/**
 * Returns the interface alias to set on a workload's bridge port. The alias is the target itself,
 * or an empty string if the target is too long or contains unusual characters.
 */
const aliasOf = (target: string): string => (/^[\w.:@/+-]{1,200}$/.test(target) ? target : '');

export type WorkloadTargetDeps = Pick<HostDeps, 'netns' | 'engines'>;

/** The namespace that a target resolves to. */
interface ResolvedTarget {
  readonly path: string;
  /** The full container ID, or null if the target is not a container. */
  readonly container: string | null;
}

/**
 * Opens a target's namespace. The caller must close the handle.
 * @throws {RequestError} `target-invalid`, `target-not-found` or `container-*`, or `host-netns` if
 *   it is the host's own namespace.
 */
export async function openTargetNetns(
  target: string,
  deps: WorkloadTargetDeps,
): Promise<NetnsHandle> {
  return openFound(target, await resolveTarget(target, deps), deps);
}

/**
 * Opens a target's network namespace and returns it with the workload's ID. A container or named
 * namespace always gets the same ID, whether the target is a name, a path or a PID.
 * @throws {RequestError} See `openTargetNetns`.
 */
export async function identifyTargetWorkload(
  target: string,
  deps: WorkloadTargetDeps,
): Promise<{ readonly netns: NetnsHandle; readonly ident: string }> {
  const found = await resolveTarget(target, deps);
  const netns = openFound(target, found, deps);
  const pid = /\/(\d+)\/ns\/net$/.exec(found.path)?.[1];
  const container =
    found.container ?? (pid === undefined ? null : deps.netns.containerOf(Number(pid)));
  if (container !== null) return { netns, ident: container };
  const name = knownNames.get(netns.inode) === target ? target : deps.netns.nameOf(netns.inode);
  knownNames.set(netns.inode, name ?? undefined);
  return { netns, ident: name ?? target };
}

/**
 * The name of each recently identified namespace, by inode. Finding it reads every name on the
 * host, and an attach identifies its target three times.
 */
const knownNames = new LRUCache<number, string>({ max: MAX_BRIDGE_PORTS });

/** Returns whether a name in /run/netns, a path or a PID refers to an existing namespace. */
export function targetNetnsExists(target: string, netns: NetnsManager): boolean {
  if (!target.startsWith('/')) return findByNameOrPid(target, netns) !== null;
  try {
    netns.open(target).close();
    return true;
  } catch (error) {
    // If the open failed because resources are exhausted, assume that the namespace exists.
    // Otherwise a running workload could lose its addresses.
    return isResourceExhaustion(error);
  }
}

function findByNameOrPid(target: string, netns: NetnsManager): string | null {
  const isPid = /^\d+$/.test(target) && target.length <= MAX_PID_DIGITS;
  return netns.findNamed(target) ?? (isPid ? netns.findProcess(Number(target)) : null);
}

function openFound(target: string, found: ResolvedTarget, deps: WorkloadTargetDeps): NetnsHandle {
  const handle = deps.netns.open(found.path);
  if (handle.inode === deps.netns.host.inode) {
    handle.close();
    throw new RequestError(
      'host-netns',
      `"${target}" uses the host's network namespace (as with --net=host) and cannot be attached; to give the host an address, use "weave expose --closed"`,
    );
  }
  return handle;
}

/**
 * Resolves the target of a command such as `weave attach` to a network namespace. The target is
 * tried as a path, as a namespace name, as a PID and as a container, in that order. A namespace
 * whose name is a number therefore takes precedence over a PID.
 */
async function resolveTarget(
  target: string,
  { netns, engines }: WorkloadTargetDeps,
): Promise<ResolvedTarget> {
  assertCanEnterNamespaces();
  const plain = (path: string): ResolvedTarget => ({ path, container: null });
  if (target === '' || target.length > MAX_TARGET_LENGTH || target.includes('\0')) {
    throw new RequestError('target-invalid', EXPECTED_TARGET);
  }
  if (target.startsWith('/')) return plain(target);
  if (target.includes('/')) {
    throw new RequestError(
      'target-invalid',
      `"${target}": a path must start with "/"; to attach a pod, use the weave.works/network annotation or the cluster network`,
    );
  }
  const named = findByNameOrPid(target, netns);
  if (named !== null) return plain(named);
  const running = await engines.findRunning(target);
  if (running === null) {
    throw new RequestError(
      'target-not-found',
      `"${target}" does not match a network namespace, a running process or a container (${engines.description})`,
    );
  }
  const path = netns.findProcess(running.pid);
  if (path === null) {
    throw new RequestError('container-not-running', `Container ${target} died`);
  }
  return { path, container: running.id };
}
