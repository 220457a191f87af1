/**
 * Registers the DNS names of workloads: the names passed to `weave attach`, and the name derived
 * from the container. The workload registry removes all of a workload's names when the workload
 * exits.
 * Source: docs/reference/weavedns.md 10.2, 10.3.
 */
import { type ContainerInfo, isContainerId } from '../../core/container-types.js';
import { canonicalizeDomainName, isSingleLabel } from '../../core/domain-name.js';
import { errorText } from '../../core/errors.js';
import { stripPrefixLength } from '../../core/ip.js';
import type { Ipv4ToIpv6Mapping } from '../../core/ipv6-mapping.js';
import type { Logger } from '../../core/log.js';
import type { DnsEntryFilter, DnsNameRegistry } from '../../dns/name-registry.js';
import { parseAddressRecord } from '../../dns/record-data.js';
import type { WorkloadRegistry } from '../registry/workload-registry.js';
import { deriveContainerFqdn, usesQualifiedHostname } from './container-fqdn.js';
import type { ContainerNamingRules } from './options.js';

/** A container's names before it was renamed. */
export interface PreviousContainerNames {
  readonly container: string;
  /** The extra DNS names that were registered for the container under its old name. */
  readonly givenNames: readonly string[];
}

export interface WorkloadDnsNameRegistrarDeps {
  readonly names: DnsNameRegistry;
  /** Inspects a container, or returns null if no engine knows it. */
  readonly inspect: (container: string) => Promise<ContainerInfo | null>;
  readonly registry: Pick<WorkloadRegistry, 'getSpec'>;
  readonly ipv6Mapping: Ipv4ToIpv6Mapping;
  readonly log: Logger;
}

export class WorkloadDnsNameRegistrar {
  readonly #naming: ContainerNamingRules;
  readonly #deps: WorkloadDnsNameRegistrarDeps;

  constructor(naming: ContainerNamingRules, deps: WorkloadDnsNameRegistrarDeps) {
    this.#naming = naming;
    this.#deps = deps;
  }

  /**
   * Registers a workload's DNS names, and returns whether any record changed.
   * @param id The workload's ID in the registry.
   * @param cidrs The workload's IPv4 and IPv6 addresses. Addresses that were attached with DNS
   *   registration disabled are skipped.
   * @param given The names that the user requested. A container also gets a name derived from its
   *   container name or hostname.
   * @param former The container's names before it was renamed. Those that no longer apply are
   *   removed.
   */
  async handleAttached(
    id: string,
    cidrs: readonly string[],
    given: readonly string[],
    former: PreviousContainerNames | null = null,
  ): Promise<boolean> {
    const container = isContainerId(id) ? await this.#inspect(id) : null;
    return this.#deps.names.detectChange(() => this.#update(id, container, cidrs, given, former));
  }

  #update(
    id: string,
    container: ContainerInfo | null,
    cidrs: readonly string[],
    given: readonly string[],
    former: PreviousContainerNames | null,
  ): void {
    const { registry, ipv6Mapping } = this.#deps;
    const excluded = registry.getSpec(id)?.cidrsWithoutDns ?? [];
    // On a container's first start, the exclusion list still holds `net:` subnet requests instead
    // of allocated addresses. In that case, exclude all of the container's addresses from DNS.
    const isPending = excluded.some((cidr) => cidr.startsWith('net:'));
    const cidrsWithoutDns = isPending ? cidrs : ipv6Mapping.withDerivedStrings(excluded);
    const named = cidrs.filter((cidr) => !cidrsWithoutDns.includes(cidr));
    for (const hostname of this.#ownNames(container)) {
      // Some addresses were attached with DNS registration disabled. Remove any records that an
      // earlier attach created for those addresses.
      this.#remove({ hostname, containerId: id }, cidrsWithoutDns);
    }
    const { domain } = this.#deps.names;
    const complete = (name: string): string => (isSingleLabel(name) ? `${name}${domain}` : name);
    const own = this.#ownNames(container);
    const chosen = given.map(complete);
    const isDerived = container !== null && !usesQualifiedHostname(container, this.#naming);
    this.#register(own, id, named, isDerived);
    this.#register(chosen, id, named, false);
    if (former === null || container === null) return;
    const kept = new Set([...own, ...chosen].map(canonicalizeDomainName));
    const before = this.#ownNames({ ...container, name: former.container });
    for (const hostname of [...before, ...former.givenNames.map(complete)]) {
      if (!kept.has(canonicalizeDomainName(hostname)))
        this.#remove({ hostname, containerId: id }, cidrs);
    }
  }

  /** Removes a workload's records for the given addresses and their derived IPv6 addresses. */
  handleDetached(id: string, cidrs: readonly string[]): void {
    this.#remove({ containerId: id }, this.#deps.ipv6Mapping.withDerivedStrings(cidrs));
  }

  /** Returns the DNS name derived from a container, or null if there is none. */
  async nameOf(target: string): Promise<string | null> {
    return this.#ownNames(await this.#inspect(target))[0] ?? null;
  }

  #ownNames(container: ContainerInfo | null): readonly string[] {
    const { names, log } = this.#deps;
    // Do not name a container that has exited. Its interface can remain on the bridge for a few
    // seconds after the exit.
    if (container === null || !container.isRunning) return [];
    const name = deriveContainerFqdn(container, this.#naming, names.domain);
    if (name === null)
      log.info('cannot derive a DNS name for the container', { container: container.id });
    return name === null ? [] : [name];
  }

  #register(
    names: readonly string[],
    containerId: string,
    cidrs: readonly string[],
    isDerived: boolean,
  ): void {
    for (const name of names) {
      if (!this.#deps.names.isInLocalDomain(name)) continue;
      for (const cidr of cidrs) {
        this.#deps.names.register(
          name,
          containerId,
          parseAddressRecord(stripPrefixLength(cidr)),
          isDerived,
        );
      }
    }
  }

  #remove(filter: DnsEntryFilter, cidrs: readonly string[]): void {
    for (const cidr of cidrs) {
      this.#deps.names.remove({ ...filter, record: parseAddressRecord(stripPrefixLength(cidr)) });
    }
  }

  /**
   * Inspects a container. Errors are only logged, because an engine failure must not prevent an
   * attach.
   */
  async #inspect(target: string): Promise<ContainerInfo | null> {
    try {
      return await this.#deps.inspect(target);
    } catch (error) {
      this.#deps.log.warn('failed to get the workload name from the container engine', {
        target,
        error: errorText(error),
      });
      return null;
    }
  }
}
