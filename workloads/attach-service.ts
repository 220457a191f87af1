/**
 * Implements `weave attach`, `detach`, `expose`, `hide` and `ps`. Every change goes through the
 * same steps:
 *
 *    address and interface (addresses/address-assigner.ts) ─> registry ─> DNS ─> gateway ─> disk
 */
import { isDeepStrictEqual } from 'node:util';
import { EXPOSED_HOST_OWNER_ID } from '../ipam/allocator-types.ts';
import type { IpamRequestOptions } from '../ipam/io/ipam-client.ts';
import { parseCniAttachmentId } from '../lib/api/cni-endpoint.ts';
import type { BaseContext } from '../lib/api/router-context.ts';
import type {
  AddressesReply,
  EtcHostsSpec,
  ExposedAddressInfo,
  WorkloadAttachmentInfo,
} from '../lib/api/workload-endpoints.ts';
import { isContainerId } from '../lib/core/containers.ts';
import { errorCode, errorFields, RequestError } from '../lib/core/errors.ts';
import { addHostsFileEntries } from '../lib/core/etc-hosts/container-entries.ts';
import { findContainerHostsFile } from '../lib/core/etc-hosts/io/container-hosts-file.ts';
import { singleFlight } from '../lib/core/io/waiting.ts';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  networkOf,
  parseCidr,
  stripPrefixLength,
} from '../lib/core/ip.ts';
import { formatMac } from '../lib/core/mac.ts';
import { formatProblem } from '../lib/core/problem.ts';
import {
  AddressAssigner,
  type AttachOptions,
  type ExposeOptions,
  parseAddressArguments,
} from './addresses/address-assigner.ts';
import type { AddressContext } from './addresses/address-service.ts';
import type { NameService } from './names/name-service.ts';
import { sendContainerEngineRequest } from './registry/container-engine-api.ts';
import { DEFAULT_ROUTES } from './registry/desired-network-config.ts';
import { describeMissingGateway, WorkloadReconciler } from './registry/reconciler.ts';
import type { AttachSpec } from './registry/workload-registry.ts';
import type { VmService } from './vms/vm-service.ts';

/**
 * How long an attach waits for this host to be allocated an overlay address. The workload needs
 * that address as its default gateway.
 */
const GATEWAY_TIMEOUT_MS = 5_000;

interface AttachContext extends AddressContext {
  /** The VM service, or null if IPAM is disabled. */
  readonly vms: VmService | null;
  /** The name service, or null if DNS is disabled. */
  readonly names: NameService | null;
}

const without = (items: readonly string[], others: readonly string[] = []): string[] =>
  items.filter((item) => !others.includes(item));

export class AttachService {
  readonly #context: AttachContext;
  readonly #addressAssigner: AddressAssigner;
  readonly reconciler: WorkloadReconciler;
  /**
   * Lists the attachments. Concurrent calls share a single scan of the host's interfaces, because
   * any local user can request the list without a rate limit.
   */
  readonly list = singleFlight(() => this.#list());

  constructor(context: AttachContext) {
    this.#context = context;
    this.#addressAssigner = new AddressAssigner(context);
    this.reconciler = new WorkloadReconciler({
      ...context,
      resolverForGateway: (gateway) => context.names?.server.resolverForGateway(gateway) ?? null,
    });
  }

  /**
   * Attaches a workload. This may wait until the allocator has free addresses.
   * @param addresses Address arguments, as in `AttachRequest`.
   */
  async attach(
    target: string,
    addresses: readonly string[],
    options: AttachOptions,
  ): Promise<AddressesReply> {
    const { workloads, names: dns, hostDeps } = this.#context;
    for (const name of options.names ?? []) dns?.assertNotReserved(name);
    const { id, cidrs, changed } = await this.#addressAssigner.attach(target, addresses, options);
    const { names = [], hosts = null, multicastRoute, anycast = false } = options;
    // An address that the allocator chose is never shared.
    const exact = listExactCidrs(addresses).map((cidr) => parseCidr(cidr).address);
    const specBefore = workloads.registry.getSpec(id);
    workloads.addSpec(id, {
      cidrs,
      multicastRoute,
      anycastCidrs: cidrs.filter((cidr) => anycast && exact.includes(parseCidr(cidr).address)),
      hosts,
      names: names ?? [],
      hasStaticAddresses:
        addresses.length > 0 && !addresses.some((address) => address.startsWith('net:')),
      cidrsWithoutDns: names === null ? cidrs : [],
    });
    const hasNewSpec = !isDeepStrictEqual(specBefore, workloads.registry.getSpec(id));
    const hasNewNames = await dns
      ?.handleWorkloadAttached(id, hostDeps.ipv6Mapping.withDerivedStrings(cidrs), names ?? [])
      .catch(async (error: unknown) => {
        if (!(error instanceof RequestError)) throw error;
        // Undo what this request added, and keep what earlier ones did.
        dns.removeGivenNames(id, without(names ?? [], specBefore?.names));
        const added = changed ? without(cidrs, specBefore?.cidrs) : [];
        if (added.length > 0) await this.#detach(target, added);
        if (specBefore !== null) workloads.restoreSpec(id, specBefore);
        throw error;
      });
    return { changed: changed || hasNewSpec || hasNewNames === true, addresses: cidrs };
  }

  /** Restores the addresses, names and /etc/hosts entries of a restarted container. */
  async reattach(
    container: string,
    addresses: readonly string[],
    spec: AttachSpec,
  ): Promise<readonly string[]> {
    const { id, cidrs } = await this.#addressAssigner.attach(container, addresses, spec);
    const { names, hostDeps } = this.#context;
    await names?.handleWorkloadAttached(
      id,
      hostDeps.ipv6Mapping.withDerivedStrings(cidrs),
      spec.names,
    );
    if (spec.hosts !== null)
      await restoreContainerEtcHosts(container, cidrs, spec.hosts, this.#context);
    return cidrs;
  }

  /**
   * Makes this host the default gateway and DNS server of a network namespace. The reply has a
   * warning if the setup is incomplete. Containers are skipped, because their engine configures
   * their default route and resolver.
   */
  async configureGateway(
    target: string,
    { signal }: IpamRequestOptions,
  ): Promise<Omit<AddressesReply, 'addresses'>> {
    const { workloads, host, hostDeps } = this.#context;
    const { id, addresses } = await workloads.identify(target);
    if (isContainerId(id)) return { changed: false };
    let changed = !workloads.registry.usesHostGateway(id);
    const range = this.#context.config.ipam?.universe;
    const inRange = addresses
      .flatMap((cidr) => hostDeps.ipv6Mapping.toIpv4Cidr(cidr) ?? [])
      .find((cidr) => range && cidrContains(range, cidr.address));
    try {
      if (this.reconciler.gatewayOf(id) === null && inRange !== undefined) {
        const limit = AbortSignal.timeout(GATEWAY_TIMEOUT_MS);
        const exposed = await this.expose([`net:${formatCidr(networkOf(inRange))}`], {
          masquerade: true,
          signal: signal ? AbortSignal.any([signal, limit]) : limit,
        });
        changed ||= exposed.changed;
      }
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
      return { changed, error: `${target} has no default route or DNS server: ${error.message}` };
    } finally {
      // Record that the workload needs default routes, even if this host has no gateway address
      // yet. The routes are installed as soon as the host has an address in the workload's subnet.
      if (!workloads.registry.usesHostGateway(id)) workloads.setRoutes(id, DEFAULT_ROUTES);
    }
    await this.reconciler.settle();
    const gateway = this.reconciler.gatewayOf(id);
    if (gateway === null) {
      const problem = describeMissingGateway(target, addresses.map(formatCidr));
      return { changed, error: formatProblem(problem) };
    }
    const error = gateway.includes(':') ? host.ipv6Forwarding.warning : null;
    return { changed, ...(error !== null && { error }) };
  }

  /** Removes addresses from a workload, and returns the ones that were removed. Idempotent. */
  async detach(target: string, addresses: readonly string[]): Promise<AddressesReply> {
    try {
      return await this.#detach(target, addresses);
    } catch (error) {
      const isOther = errorCode(error) === 'target-not-found';
      const released = isOther ? await this.#context.vms?.release(target) : null;
      if (released == null) throw error;
      return { changed: true, addresses: released };
    }
  }

  async #detach(target: string, addresses: readonly string[]): Promise<AddressesReply> {
    const { id, cidrs, changed, kept } = await this.#addressAssigner.detach(target, addresses);
    const { workloads, names } = this.#context;
    // A container that could not be reattached after a restart has its addresses only in its spec.
    const pending = (workloads.registry.getSpec(id)?.cidrs ?? []).filter((cidr) =>
      addresses.length === 0 ? kept.length === 0 : listExactCidrs(addresses).includes(cidr),
    );
    const removed = [...new Set([...cidrs, ...pending])];
    if (!changed && removed.length === 0) {
      const error = `${target} has no such address; it is still attached with ${kept.join(' ')}`;
      return { changed, addresses: [], ...(kept.length > 0 && { error }) };
    }
    const isLast = kept.length === 0 && (changed || addresses.length === 0);
    workloads.detach(id, removed, isLast);
    names?.handleWorkloadDetached(id, removed);
    await this.reconciler.settle();
    // As in the reply to `attach`, an IPv4 address also stands for its derived IPv6 address.
    const implied = this.#context.hostDeps.ipv6Mapping.withDerivedStrings(cidrs);
    const others = pending.filter((cidr) => !cidr.startsWith('net:') && !implied.includes(cidr));
    return { changed: true, addresses: [...cidrs, ...others] };
  }

  async #list(): Promise<readonly WorkloadAttachmentInfo[]> {
    const { host } = this.#context;
    const bridge = await host.bridgeState();
    const mac = formatMac(bridge.mac);
    const hostAttachment = {
      target: EXPOSED_HOST_OWNER_ID,
      container: null,
      mac,
      cidrs: bridge.cidrs,
    };
    const machines = this.#context.vms?.listByDnsName() ?? [];
    // A container that another tool attached to the bridge is detected both as a workload and as a
    // VM. List it only once.
    const known = new Set(machines.map((machine) => machine.mac));
    const workloads = (await this.listWorkloads()).filter((workload) => !known.has(workload.mac));
    const hasContainers = workloads.some(({ container }) => container?.name != null);
    const allSidecars = hasContainers ? await this.#context.hostDeps.engines.listSidecars() : [];
    return [
      hostAttachment,
      ...workloads.map(({ target, container, mac, cidrs }) => {
        const sidecars = allSidecars
          .filter(({ ownerId }) => ownerId === container?.id)
          .map(({ id, name }) => ({ id, name }));
        return { target, container, mac, cidrs, ...(sidecars.length > 0 ? { sidecars } : {}) };
      }),
      ...machines.map((machine) => ({ ...machine, isVm: true })),
    ];
  }

  /** Lists the workloads on the bridge, with their container IDs and names. */
  async listWorkloads() {
    const { host, hostDeps } = this.#context;
    const workloads = await host.attachments();
    const ports = this.#context.workloads.registry.ports();
    const idOf = ({ ident, target, portName }: (typeof workloads)[number]): string | undefined =>
      [ports.get(portName) ?? '', ident, parseCniAttachmentId(target)?.containerId ?? ''].find(
        isContainerId,
      );
    const names = workloads.some((workload) => idOf(workload) !== undefined)
      ? await hostDeps.engines.listNames()
      : new Map<string, string>();
    return workloads.map((workload) => {
      const id = idOf(workload);
      const container = id === undefined ? null : { id, name: names.get(id) ?? null };
      // Identify the workload by its ID in the workload registry if possible. The fallback comes
      // from the interface alias, which other programs may overwrite.
      return { ...workload, target: ports.get(workload.portName) ?? workload.target, container };
    });
  }

  /** Adds overlay addresses to the host, and returns them in CIDR notation. Idempotent. */
  async expose(addresses: readonly string[], options: ExposeOptions): Promise<AddressesReply> {
    const { cidrs, changed } = await this.#addressAssigner.expose(addresses, options);
    await this.#context.names?.handleExposureChanged([]);
    await this.reconciler.settle();
    return { changed, addresses: cidrs };
  }

  /**
   * Removes outdated host addresses from the bridge at startup. An address is outdated if it came
   * from a previous allocation range. An automatically assigned address is also outdated if
   * `--no-expose` is now set.
   */
  async removeOutdatedExposures(previousRange: Cidr | null): Promise<void> {
    const { exposesItself, ipam } = this.#context.config;
    const isIn = (range: Cidr | null, cidr: string): boolean =>
      range !== null && cidrContains(range, parseCidr(cidr).address);
    const isOutdated = (cidr: string): boolean =>
      ipam !== null && isIn(previousRange, cidr) && !isIn(ipam.universe, cidr);
    const exposures = this.#context.host.exposures();
    const outdated = exposures.filter(
      ({ cidr, automatic }) => (automatic && !exposesItself) || isOutdated(cidr),
    );
    if (outdated.length === 0) return;
    await this.hide(outdated.map(({ cidr }) => cidr));
    if (exposesItself && outdated.length === exposures.length) {
      this.#context.store.update({ exposures: null });
    }
  }

  /** Removes overlay addresses from the host, and returns those no longer exposed. Idempotent. */
  async hide(addresses: readonly string[]): Promise<AddressesReply> {
    const { cidrs: hidden, changed } = await this.#addressAssigner.hide(addresses);
    // An address that is still exposed with another prefix length keeps its DNS names.
    const kept = new Set(this.#context.host.exposedCidrs().map(({ address }) => address));
    await this.#context.names?.handleExposureChanged(
      hidden.filter((cidr) => !kept.has(parseCidr(cidr).address)),
    );
    await this.reconciler.settle();
    const problem = this.reconciler.findMissingGateway();
    return {
      changed,
      addresses: hidden,
      ...(problem === null ? {} : { error: formatProblem(problem) }),
    };
  }

  async exposures(): Promise<readonly ExposedAddressInfo[]> {
    return this.#context.host
      .exposures()
      .map(({ cidr, masquerade, open }) => ({ cidr, masquerade, open }));
  }
}

/** Returns the addresses that the arguments name explicitly, in CIDR notation. */
const listExactCidrs = (args: readonly string[]): string[] =>
  parseAddressArguments(args).flatMap((argument) =>
    argument.kind === 'exact' ? formatCidr(argument.cidr) : [],
  );

/**
 * Adds the stored entries back to a container's /etc/hosts, which the engine regenerates on every
 * start. Errors are only logged, because the container is already attached.
 */
async function restoreContainerEtcHosts(
  container: string,
  cidrs: readonly string[],
  { own, others }: EtcHostsSpec,
  { config, env }: BaseContext,
): Promise<void> {
  try {
    const hosts = await findContainerHostsFile(container, config.engineSockets, (socket, path) =>
      sendContainerEngineRequest(socket, { path }),
    );
    const addresses = own ? cidrs.map(stripPrefixLength) : [];
    hosts?.editContent((text) =>
      addHostsFileEntries(text, { hostnames: hosts.hostnames, addresses, extraLines: others }),
    );
  } catch (error) {
    env.log.warn('failed to restore /etc/hosts entries in a restarted container', {
      container: container.slice(0, 12),
      ...errorFields(error),
    });
  }
}
