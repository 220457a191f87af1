/**
 * Attaches workloads, and exposes this host, with addresses as users ask for them. Coordinates the
 * allocator and the host's network: when one fails, the other is rolled back.
 *
 *   attach, expose: identify workload ─> allocate or claim ─> interface
 *   detach, hide:   identify workload ─> interface ─> release
 *
 * Exact addresses also work while the allocator is off. An IPv6 address stands for the IPv4 address
 * that the allocator knows, and says that the interface gets this one only.
 * Source: docs/reference/cli.md 3, 4.
 */
import type { Env } from '../../core/env.js';
import { RequestError } from '../../core/errors.js';
import { type Cidr, formatCidr, type Ip, parseCidr } from '../../core/ip.js';
import { toIpv4, toIpv4Cidr } from '../../core/ipv4.js';
import type { Ipv6Twins } from '../../core/ipv6-twins.js';
import { SerialQueue } from '../../core/serial-queue.js';
import type { HostNetwork } from '../../host/host-network.js';
import { EXPOSE_IDENT } from '../../ipam/interfaces.js';
import type { RequestOptions } from '../../ipam/io/runner.js';
import { contains, hostRangeOf } from '../../ipam/space/range.js';
import type { AttachOptions, ExposeOptions } from '../attach-control.js';
import type { BookRunner } from '../registry/book-runner.js';
import type { WeaveAttach } from '../registry/weave-attach.js';
import { type AddressArgument, parseAddressArguments, parseNetwork } from './address-arguments.js';
import type { AddressProbes } from './address-probes.js';
import type { AddressService } from './address-service.js';

export interface AddressingDeps {
  readonly env: Env;
  /** null: off. */
  readonly ipam: Pick<AddressService, 'defaultSubnet' | 'runner'> | null;
  readonly host: HostNetwork;
  readonly weaveAttach: WeaveAttach;
  readonly workloads: Pick<BookRunner, 'expect' | 'identify'>;
  readonly probes: Pick<AddressProbes, 'expectUnused'>;
  readonly twins: Ipv6Twins;
}

interface Holder {
  readonly ident: string;
  readonly watched: boolean;
  /** What it has already. */
  readonly addresses: readonly Cidr[];
}

/** A workload with the addresses that it got or lost. */
export interface ChangedWorkload {
  /** Its line in the book. */
  readonly id: string;
  /** `a.b.c.d/n` */
  readonly cidrs: readonly string[];
  /** It has lost its interface with them. */
  readonly isLast: boolean;
}

type ObtainOptions = RequestOptions & { readonly anycast?: boolean };

export class Addressing {
  readonly #deps: AddressingDeps;
  /** Serialises attach and detach of one identifier. BOUNDED by the connections of the API. */
  readonly #queue = new SerialQueue();

  constructor(deps: AddressingDeps) {
    this.#deps = deps;
  }

  /** @returns the addresses as they are on the workload now. @throws {RequestError} */
  async attach(
    target: string,
    words: readonly string[],
    options: AttachOptions & RequestOptions,
  ): Promise<ChangedWorkload> {
    const { host, weaveAttach, workloads } = this.#deps;
    const { log } = this.#deps.env;
    const wanted = this.#parse(words);
    const { id, portName, addresses } = await workloads.identify(target);
    const holder = { ident: id, watched: true, addresses };
    workloads.expect(id, addresses.length === 0 ? null : portName);
    const cidrs = await this.#withAddresses(wanted, holder, options, async (cidrs) => {
      const attached = await weaveAttach.attach(target, cidrs, options);
      workloads.expect(id, portName);
      for (const clash of host.routes.clashes(attached)) {
        log.warn('attached address conflicts with a route of this host', { target, clash });
      }
      return attached;
    });
    return { id, cidrs, isLast: false };
  }

  /** @returns the addresses that were removed. @throws {RequestError} */
  async detach(target: string, words: readonly string[]): Promise<ChangedWorkload> {
    const { weaveAttach, workloads } = this.#deps;
    const wanted = this.#parse(words);
    const { id } = await workloads.identify(target);
    return await this.#queue.run(id, async () => {
      // Only now: an attach may have been under way.
      const { addresses, isHalfAttached } = await workloads.identify(target);
      const chosen = this.#choose(wanted, addresses);
      const left = this.#leftOver(wanted, id, chosen);
      // An empty list removes all addresses, and the interface.
      const isPresent = chosen.length > 0 || isHalfAttached;
      const removed = isPresent ? await weaveAttach.detach(target, chosen.map(formatCidr)) : [];
      if (removed.length === 0 && left.length === 0 && !isHalfAttached) {
        throw new RequestError(
          'link-not-found',
          `Link not found: "${target}" has no such address`,
          409,
        );
      }
      await this.#release([...removed.map(parseCidr), ...left], addresses);
      const isLast = removed.length === addresses.length;
      return { id, cidrs: [...removed, ...left.map(formatCidr)], isLast };
    });
  }

  /** @returns the addresses, now on the bridge. @throws {RequestError} */
  async expose(
    words: readonly string[],
    options: ExposeOptions & RequestOptions,
  ): Promise<readonly string[]> {
    const { host } = this.#deps;
    const wanted = this.#parse(words);
    const addresses = host.exposures().map(({ cidr }) => parseCidr(cidr));
    const holder = { ident: EXPOSE_IDENT, watched: false, addresses };
    return await this.#withAddresses(wanted, holder, options, async (cidrs) => {
      for (const cidr of cidrs) await host.expose(cidr, options);
      return cidrs;
    });
  }

  /** @returns the addresses that are no longer exposed, including those that were not before. */
  async hide(words: readonly string[]): Promise<readonly string[]> {
    const { host } = this.#deps;
    const wanted = this.#parse(words);
    return await this.#queue.run(EXPOSE_IDENT, async () => {
      const present = host.exposures().map(({ cidr }) => parseCidr(cidr));
      const chosen = this.#choose(wanted, present);
      const left = this.#leftOver(wanted, EXPOSE_IDENT, chosen);
      for (const cidr of chosen) await host.hide(formatCidr(cidr));
      await this.#release([...chosen, ...left], present);
      return [...chosen, ...left].map(formatCidr);
    });
  }

  #parse(words: readonly string[]): readonly AddressArgument[] {
    const wanted = parseAddressArguments(words);
    for (const argument of wanted) {
      const cidr = argument.kind === 'exact' ? argument.cidr : argument.subnet;
      const ipv4 = cidr && this.#deps.twins.expectIpv4Of(cidr);
      if (ipv4 !== null && argument.kind === 'any') parseNetwork(formatCidr(ipv4));
    }
    if (this.#deps.ipam === null && wanted.some(({ kind }) => kind === 'any')) {
      throw new RequestError(
        'ipam-off',
        "IP address allocation must be enabled to use 'net:' or no address; " +
          'give explicit addresses like 10.2.1.5/24, or start the router with --ipalloc-range',
        409,
      );
    }
    return wanted;
  }

  /**
   * Obtains addresses, which may take long, and uses them; if that fails, new ones are given back.
   * Only the second half is serialised, so that a detach never waits for an allocation.
   */
  async #withAddresses(
    wanted: readonly AddressArgument[],
    holder: Holder,
    options: ObtainOptions,
    use: (cidrs: readonly string[]) => Promise<readonly string[]>,
  ): Promise<readonly string[]> {
    const fresh: Cidr[] = [];
    try {
      const cidrs: Cidr[] = [];
      for (const argument of wanted) {
        const got = await this.#obtain(argument, holder, options);
        if (got.fresh) fresh.push(got.cidr);
        if (!cidrs.some(({ address }) => address === got.cidr.address)) cidrs.push(got.cidr);
      }
      return await this.#queue.run(holder.ident, () => {
        this.#assertHeld(holder.ident, cidrs);
        return use(cidrs.map(formatCidr));
      });
    } catch (error) {
      for (const cidr of fresh) this.#deps.ipam?.runner.giveBack(holder.ident, cidr);
      throw error;
    }
  }

  /** A detach may have released them in the meantime. @throws {RequestError} `address-released` */
  #assertHeld(ident: string, cidrs: readonly Cidr[]): void {
    const { ipam } = this.#deps;
    const lost = cidrs.find(
      ({ address }) => ipam !== null && ipam.runner.holderOf(address) !== ident,
    );
    if (lost === undefined) return;
    const text = `${formatCidr(lost)} was released by another request at the same time; try again`;
    throw new RequestError('address-released', text, 409);
  }

  async #obtain(argument: AddressArgument, holder: Holder, options: ObtainOptions) {
    const { ipam, probes } = this.#deps;
    const { ident, watched, addresses } = holder;
    if (argument.kind === 'any') {
      const { subnet } = argument;
      // #parse refuses this kind while the allocator is off.
      return await (ipam as AddressService).runner.allocate({ ident, subnet, watched }, options);
    }
    const { cidr } = argument;
    const anycast = options.anycast === true;
    const isUnused = !anycast && !addresses.some((one) => this.#isSame(one.address, cidr.address));
    if (ipam === null) {
      if (isUnused) await probes.expectUnused(cidr);
      return { cidr, fresh: false };
    }
    // Optimistic: users who choose an address themselves do not wait for other peers to agree.
    const request = { ident, cidr, watched, optimistic: true, anycast };
    return { cidr, fresh: await ipam.runner.claim(request, { ...options, isUnused }) };
  }

  /** Whether the allocator knows them as one. */
  #isSame(a: Ip, b: Ip): boolean {
    const { twins } = this.#deps;
    return twins.ipv4Of(a) === twins.ipv4Of(b);
  }

  /** @returns the present addresses that are meant, and all exact ones, present or not. */
  #choose(wanted: readonly AddressArgument[], present: readonly Cidr[]): Cidr[] {
    const { ipam, twins } = this.#deps;
    const chosen = new Map<string, Cidr>();
    for (const argument of wanted) {
      if (argument.kind === 'exact') {
        // An interface has both addresses by one name.
        const name = formatCidr(twins.expectIpv4Of(argument.cidr));
        const cidr = present.find((one) => formatCidr(twins.expectIpv4Of(one)) === name);
        chosen.set(name, cidr ?? argument.cidr);
        continue;
      }
      const subnet = argument.subnet ?? (ipam as AddressService).defaultSubnet;
      const range = hostRangeOf(toIpv4Cidr(twins.expectIpv4Of(subnet)));
      for (const cidr of present) {
        const isHeld = ipam?.runner.holderOf(cidr.address) != null;
        const ipv4 = twins.expectIpv4Of(cidr);
        if (isHeld && contains(range, toIpv4(ipv4.address))) chosen.set(formatCidr(ipv4), cidr);
      }
    }
    return [...chosen.values()];
  }

  /** @returns addresses that the identifier holds but that are on no interface. */
  #leftOver(wanted: readonly AddressArgument[], ident: string, chosen: readonly Cidr[]): Cidr[] {
    const { ipam, twins } = this.#deps;
    if (ipam === null) return [];
    const filed = wanted.flatMap((argument) =>
      argument.kind === 'any' ? ipam.runner.lookup(ident, argument.subnet) : [],
    );
    const seen = new Set(chosen.map(({ address }) => twins.ipv4Of(address)));
    return filed.filter(({ address }) => {
      const isNew = !seen.has(address);
      seen.add(address);
      return isNew;
    });
  }

  /**
   * The bridge may have an address with two prefixes, e.g. after a change of the network's size. It
   * stays allocated until both have gone. @param before addresses of the interface.
   */
  async #release(removed: readonly Cidr[], before: readonly Cidr[]): Promise<void> {
    const runner = this.#deps.ipam?.runner;
    const gone = new Set(removed.map(formatCidr));
    const left = before.filter((cidr) => !gone.has(formatCidr(cidr)));
    for (const { address } of removed) {
      const holder = runner?.holderOf(address) ?? null;
      const isKept = left.some((cidr) => cidr.address === address);
      if (holder !== null && !isKept) await runner?.free(holder, address);
    }
  }
}
