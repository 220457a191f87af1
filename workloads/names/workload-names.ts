/**
 * Registers the DNS names of workloads: those given by the user at attach, and the one derived from
 * a container. When a workload ends, the book (workloads/registry/workload-book.ts) has all of its
 * names removed.
 * Source: docs/reference/weavedns.md 10.2, 10.3.
 */
import { type ContainerInfo, isContainerId } from '../../core/containers.js';
import { canonical, isSingleLabel } from '../../core/domain-name.js';
import { errorText } from '../../core/errors.js';
import type { Ipv6Twins } from '../../core/ipv6-twins.js';
import type { Logger } from '../../core/log.js';
import type { NameFilter, Names } from '../../dns/names.js';
import { parseAddress } from '../../dns/record-data.js';
import type { WorkloadBook } from '../registry/workload-book.js';
import { containerFqdn } from './container-name.js';
import type { ContainerNaming } from './options.js';

/** What a container was called before it was renamed. */
export interface FormerNames {
  readonly container: string;
  /** Given at attach only because the container was called so. */
  readonly given: readonly string[];
}

export interface WorkloadNamesDeps {
  readonly names: Names;
  /** null: no engine knows it. */
  readonly inspect: (container: string) => Promise<ContainerInfo | null>;
  readonly book: Pick<WorkloadBook, 'wishOf'>;
  readonly twins: Ipv6Twins;
  readonly log: Logger;
}

export const addressOf = (cidr: string): string => cidr.split('/')[0] as string;

export class WorkloadNames {
  readonly #naming: ContainerNaming;
  readonly #deps: WorkloadNamesDeps;

  constructor(naming: ContainerNaming, deps: WorkloadNamesDeps) {
    this.#naming = naming;
    this.#deps = deps;
  }

  /**
   * @param id as in the book.
   * @param cidrs that its interface has, of both families. Those that the book has as nameless get
   *   none.
   * @param given names given at attach. A container also gets the name derived from it.
   * @param former removed, unless the container still has them for another reason.
   */
  async attached(
    id: string,
    cidrs: readonly string[],
    given: readonly string[],
    former: FormerNames | null = null,
  ): Promise<void> {
    const container = isContainerId(id) ? await this.#inspect(id) : null;
    const { book, twins } = this.#deps;
    const nameless = twins.completeTexts(book.wishOf(id)?.nameless ?? []);
    const named = cidrs.filter((cidr) => !nameless.includes(cidr));
    for (const hostname of this.#ownNames(container)) {
      // It may have been attached with names before.
      this.#remove({ hostname, containerId: id }, nameless);
    }
    const { domain } = this.#deps.names;
    const complete = (name: string): string => (isSingleLabel(name) ? `${name}${domain}` : name);
    const names = [...this.#ownNames(container), ...given.map(complete)];
    this.#register(names, id, named);
    if (former === null || container === null) return;
    const kept = new Set(names.map(canonical));
    const before = this.#ownNames({ ...container, name: former.container });
    for (const hostname of [...before, ...former.given.map(complete)]) {
      if (!kept.has(canonical(hostname))) this.#remove({ hostname, containerId: id }, cidrs);
    }
  }

  /** @param cidrs each with its twin. */
  detached(id: string, cidrs: readonly string[]): void {
    this.#remove({ containerId: id }, this.#deps.twins.completeTexts(cidrs));
  }

  /** @returns the name derived from a container, or null. */
  async nameOf(target: string): Promise<string | null> {
    return this.#ownNames(await this.#inspect(target))[0] ?? null;
  }

  #ownNames(container: ContainerInfo | null): readonly string[] {
    const { names, log } = this.#deps;
    // A container that has ended may still have its port on the bridge.
    if (container === null || !container.isRunning) return [];
    const name = containerFqdn(container, this.#naming, names.domain);
    if (name === null)
      log.info('no DNS name can be derived from the container', { container: container.id });
    return name === null ? [] : [name];
  }

  #register(names: readonly string[], containerId: string, cidrs: readonly string[]): void {
    for (const name of names) {
      if (!this.#deps.names.isLocal(name)) continue;
      for (const cidr of cidrs) {
        this.#deps.names.register(name, containerId, parseAddress(addressOf(cidr)));
      }
    }
  }

  #remove(filter: NameFilter, cidrs: readonly string[]): void {
    for (const cidr of cidrs) {
      this.#deps.names.remove({ ...filter, record: parseAddress(addressOf(cidr)) });
    }
  }

  /** A failing engine must not prevent an attach. */
  async #inspect(target: string): Promise<ContainerInfo | null> {
    try {
      return await this.#deps.inspect(target);
    } catch (error) {
      this.#deps.log.warn('could not ask the container engine for the name of a workload', {
        target,
        error: errorText(error),
      });
      return null;
    }
  }
}
