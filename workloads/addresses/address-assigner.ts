/**
 * Assigns the requested addresses when a workload is attached or the host is exposed. This takes
 * two steps: allocating the addresses, and configuring them on an interface. If the second step
 * fails, the newly allocated addresses are released, unless they are on the interface.
 *
 *    attach, expose: identify workload ─> allocate or claim ─> interface
 *    detach, hide:   identify workload ─> interface ─> release
 *
 * Specific addresses can be assigned even if IPAM is disabled. Requesting an IPv6 address creates
 * an IPv6-only interface, and the allocator tracks the corresponding IPv4 address.
 * Source: spec/weave-net-2/cli.md 3, 4.
 */
import { EXPOSED_HOST_OWNER_ID } from '../../ipam/allocator-types.ts';
import type { IpamRequestOptions } from '../../ipam/io/ipam-client.ts';
import { cidrToHostRange, parseSubnet, rangeContains } from '../../ipam/space/address-range.ts';
import type { EtcHostsSpec } from '../../lib/api/workload-endpoints.ts';
import { parseInterfaceCidr } from '../../lib/core/cidr-validation.ts';
import { RequestError } from '../../lib/core/errors.ts';
import { type Cidr, formatCidr, type Ip, parseCidr } from '../../lib/core/ip.ts';
import { fromNumericIpv4Cidr, toIpv4, toIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
import type { AddressContext, AddressService } from './address-service.ts';

const IPV6_NETWORK = /^[0-9a-f.]*:[0-9a-f:.]*\/\d{1,3}$/i;

export interface AttachOptions extends IpamRequestOptions {
  readonly multicastRoute: boolean;
  /**
   * Whether to allow other workloads to use the same addresses. If true, an address that is already
   * in use is not treated as a conflict.
   */
  readonly anycast?: boolean;
  /**
   * The fully qualified DNS names to register for the workload. Names outside the overlay's DNS
   * domain are ignored. If this is null, the workload gets no DNS name at all, not even its
   * container name.
   */
  readonly names?: readonly string[] | null;
  /** The /etc/hosts entries to restore when the container restarts. See `AttachRequest`. */
  readonly hosts?: EtcHostsSpec | null;
}

export interface ExposeOptions extends IpamRequestOptions {
  readonly masquerade: boolean;
  /**
   * Whether to allow other hosts or workloads to use the same addresses. If true, an address that
   * is already in use is not treated as a conflict.
   */
  readonly anycast?: boolean;
  /** Whether the address is being assigned automatically rather than by the user. */
  readonly automatic?: boolean;
  /**
   * Whether machines on the underlay may connect to the addresses' subnets through this host. Set
   * this only at the operator's request. If it is omitted, new addresses are closed.
   */
  readonly open?: boolean;
}

interface AddressOwner {
  readonly ident: string;
  readonly isWatched: boolean;
  /** The addresses that the owner already has. */
  readonly addresses: readonly Cidr[];
  /** Reads the owner's addresses again. */
  readAddresses(): Promise<readonly Cidr[]>;
}

interface AddressChange {
  /** The affected addresses, in CIDR notation. */
  readonly cidrs: readonly string[];
  /** False if the interface and the allocator were already in the requested state. */
  readonly changed: boolean;
}

/** A workload and the addresses that were added to or removed from it. */
interface WorkloadAddressChange extends AddressChange {
  /** The workload's ID in the registry. */
  readonly id: string;
}

interface ObtainOptions extends IpamRequestOptions {
  /** Whether all the requested addresses may be shared with other workloads. */
  readonly anycast?: boolean;
  /** The requested addresses that may be shared even if `anycast` is not set. */
  readonly anycastCidrs?: readonly string[];
}

export class AddressAssigner {
  readonly #context: AddressContext;
  /**
   * Serialises attach and detach operations per workload. The number of queued operations is
   * bounded by the number of API connections.
   */
  readonly #queue = new SerialQueue();

  constructor(context: AddressContext) {
    this.#context = context;
  }

  /**
   * Obtains the requested addresses and attaches the workload with them.
   * @throws {RequestError} If the target or an address is invalid or unavailable.
   */
  async attach(
    target: string,
    args: readonly string[],
    options: AttachOptions & ObtainOptions,
  ): Promise<WorkloadAddressChange> {
    const { host, interfaceManager, workloads } = this.#context;
    const { log } = this.#context.env;
    const wanted = this.#parse(args);
    const { id, portName, addresses } = await workloads.identify(target);
    const readAddresses = async (): Promise<readonly Cidr[]> => {
      // The workload may have exited, and another one may have taken its name.
      const found = await workloads.identify(target).catch(() => null);
      return found?.id === id ? found.addresses : [];
    };
    const owner = { ident: id, isWatched: true, addresses, readAddresses };
    workloads.expectWorkload(id, addresses.length === 0 ? null : portName);
    const change = await this.#withAddresses(wanted, owner, options, async (cidrs) => {
      const current = await this.#identifyAgain(target, id, portName);
      if (current.addresses.length === 0) workloads.forgetPredecessor(id);
      const attached = await interfaceManager.attach(target, cidrs, options);
      workloads.expectWorkload(id, portName);
      for (const clash of host.routes.describeConflicts(attached.cidrs)) {
        log.warn('attached address conflicts with a host route', { target, clash });
      }
      return attached;
    });
    return { id, ...change };
  }

  /**
   * Removes addresses from a workload and releases them. Returns the removed addresses, and those
   * that the workload keeps. If it keeps none, its interface is gone too.
   * @throws {RequestError} If `args` names another owner's address, or has a wrong prefix length.
   */
  async detach(
    target: string,
    args: readonly string[],
  ): Promise<WorkloadAddressChange & { readonly kept: readonly string[] }> {
    const { interfaceManager, workloads, ipam } = this.#context;
    const wanted = this.#parse(args);
    const { id, portName } = await workloads.identify(target);
    return await this.#queue.run(id, async () => {
      // Read the workload's addresses again now that this task has reached the front of the queue.
      // An attach that was queued earlier may have changed them.
      const { addresses, isHalfAttached } = await this.#identifyAgain(target, id, portName);
      for (const argument of wanted)
        if (argument.kind === 'exact') this.#assertNoOtherOwner(id, argument.cidr);
      const chosen = this.#chooseAddresses(wanted, addresses);
      // An address with a wrong prefix length counts as present, so that its removal fails.
      const present = chosen.filter(({ address }) =>
        addresses.some((cidr) => this.#isSameAllocation(cidr.address, address)),
      );
      // An interrupted detach leaves addresses allocated that are no longer on the interface.
      const left = [
        ...chosen.filter(
          (cidr) => !present.includes(cidr) && ipam?.client.findOwner(cidr.address) === id,
        ),
        ...this.#remainingAddresses(wanted, id, chosen),
      ];
      // Skip the detach if no address matched, because an empty list would remove all addresses and
      // the interface.
      const isPresent = present.length > 0 || isHalfAttached;
      const removed = isPresent
        ? await interfaceManager.detach(target, present.map(formatCidr))
        : [];
      await this.#release(id, [...removed.map(parseCidr), ...left], addresses);
      return {
        id,
        cidrs: [...removed, ...left.map(formatCidr)],
        changed: isPresent || left.length > 0,
        kept: addresses.map(formatCidr).filter((cidr) => !removed.includes(cidr)),
      };
    });
  }

  /**
   * Obtains the requested addresses, adds them to the bridge and returns them.
   * @throws {RequestError} If an address is invalid or unavailable.
   */
  async expose(args: readonly string[], options: ExposeOptions): Promise<AddressChange> {
    const { host } = this.#context;
    const wanted = this.#parse(args);
    const owner = {
      ident: EXPOSED_HOST_OWNER_ID,
      isWatched: false,
      addresses: host.exposedCidrs(),
      readAddresses: async () => host.exposedCidrs(),
    };
    return await this.#withAddresses(wanted, owner, options, async (cidrs) => {
      let changed = false;
      for (const cidr of cidrs) if (await host.expose(cidr, options)) changed = true;
      return { cidrs, changed };
    });
  }

  /**
   * Removes overlay addresses from the host's bridge and returns them to the allocator. The result
   * lists every address that `args` selects, even if it was not on the bridge.
   * @throws {RequestError} If `args` names a workload's address.
   */
  async hide(args: readonly string[]): Promise<AddressChange> {
    const { host, ipam } = this.#context;
    const wanted = this.#parse(args);
    return await this.#queue.run(EXPOSED_HOST_OWNER_ID, async () => {
      const present = host.exposedCidrs();
      const chosen = this.#chooseAddresses(wanted, present);
      for (const cidr of chosen) {
        if (!present.includes(cidr)) this.#assertNoOtherOwner(EXPOSED_HOST_OWNER_ID, cidr);
      }
      const left = this.#remainingAddresses(wanted, EXPOSED_HOST_OWNER_ID, chosen);
      const cidrs = [...chosen, ...left];
      const countAllocated = (): number =>
        cidrs.filter(({ address }) => ipam?.client.findOwner(address) === EXPOSED_HOST_OWNER_ID)
          .length;
      const allocated = countAllocated();
      let changed = false;
      for (const cidr of chosen) if (await host.hide(formatCidr(cidr))) changed = true;
      await this.#release(EXPOSED_HOST_OWNER_ID, cidrs, present);
      return { cidrs: cidrs.map(formatCidr), changed: changed || countAllocated() < allocated };
    });
  }

  /**
   * Looks up a target after a wait, during which its container may have been renamed.
   * @throws {RequestError} `name-in-use` if the target is now a different workload.
   */
  async #identifyAgain(target: string, id: string, portName: string) {
    const current = await this.#context.workloads.identify(target);
    if (current.id === id || current.portName === portName) return current;
    const text = `the name "${target}" now belongs to another workload; try again`;
    throw new RequestError('name-in-use', text, 409);
  }

  #parse(args: readonly string[]): readonly AddressArgument[] {
    const wanted = parseAddressArguments(args);
    for (const argument of wanted) {
      const cidr = argument.kind === 'exact' ? argument.cidr : argument.subnet;
      const ipv4 = cidr && this.#context.hostDeps.ipv6Mapping.requireIpv4Cidr(cidr);
      if (ipv4 !== null && argument.kind === 'any') parseNetwork(formatCidr(ipv4));
    }
    if (this.#context.ipam === null && wanted.some(({ kind }) => kind === 'any')) {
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
   * Allocates the requested addresses and calls `use` to configure them. If any step fails, the
   * new addresses are rolled back. The allocation happens outside the workload's queue, so that a
   * slow allocation never delays a detach.
   */
  async #withAddresses(
    wanted: readonly AddressArgument[],
    owner: AddressOwner,
    options: ObtainOptions,
    use: (cidrs: readonly string[]) => Promise<AddressChange>,
  ): Promise<AddressChange> {
    const fresh: Cidr[] = [];
    try {
      const cidrs: Cidr[] = [];
      for (const argument of wanted) {
        const got = await this.#obtainAddress(argument, owner, options);
        if (got.fresh) fresh.push(got.cidr);
        if (!cidrs.some(({ address }) => address === got.cidr.address)) cidrs.push(got.cidr);
      }
      const used = await this.#queue.run(owner.ident, () => {
        this.#assertHeld(owner.ident, cidrs);
        return use(cidrs.map(formatCidr));
      });
      return { cidrs: used.cidrs, changed: used.changed || fresh.length > 0 };
    } catch (error) {
      if (fresh.length > 0) await this.#queue.run(owner.ident, () => this.#rollBack(owner, fresh));
      throw error;
    }
  }

  /**
   * Releases the new addresses of a failed request. An address is kept if it is on the interface,
   * where an earlier step or a concurrent request may have put it.
   */
  async #rollBack(owner: AddressOwner, fresh: readonly Cidr[]): Promise<void> {
    const configured = await owner.readAddresses();
    for (const cidr of fresh) {
      if (configured.some(({ address }) => this.#isSameAllocation(address, cidr.address))) continue;
      this.#context.ipam?.client.rollBack(owner.ident, cidr);
    }
  }

  /**
   * Verifies that the addresses are still allocated to `ident`.
   * @throws {RequestError} `address-released` if a concurrent detach has released one of them.
   */
  #assertHeld(ident: string, cidrs: readonly Cidr[]): void {
    const { ipam } = this.#context;
    const lost = cidrs.find(
      ({ address }) => ipam !== null && ipam.client.findOwner(address) !== ident,
    );
    if (lost === undefined) return;
    const text = `address ${formatCidr(lost)} was released by a concurrent request; try again`;
    throw new RequestError('address-released', text, 409);
  }

  /** @throws {RequestError} `address-not-owned` if the address is allocated, but not to `ident`. */
  #assertNoOtherOwner(ident: string, { address }: Cidr): void {
    const owner = this.#context.ipam?.client.findOwner(address) ?? ident;
    if (owner === ident) return;
    const describe = (id: string): string => {
      if (id === EXPOSED_HOST_OWNER_ID) return 'this host';
      return id === this.#context.hostDeps.ipv6Mapping.toIpv4(address)
        ? 'another workload'
        : `"${id}"`;
    };
    const text = `cannot remove ${address} from ${describe(ident)}: the address belongs to ${describe(owner)}; run "weave ps" to list the addresses and their owners`;
    throw new RequestError('address-not-owned', text, 409);
  }

  async #obtainAddress(argument: AddressArgument, owner: AddressOwner, options: ObtainOptions) {
    const { ipam, arpProber } = this.#context;
    const { ident, isWatched, addresses } = owner;
    if (argument.kind === 'any') {
      const { subnet } = argument;
      // `ipam` is not null here, because `#parse` rejects subnet arguments if IPAM is disabled.
      return await (ipam as AddressService).client.allocate(
        { ident, subnet, watched: isWatched },
        options,
      );
    }
    const { cidr } = argument;
    const anycast =
      options.anycast === true || options.anycastCidrs?.includes(formatCidr(cidr)) === true;
    const isUnused =
      !anycast &&
      !addresses.some((existing) => this.#isSameAllocation(existing.address, cidr.address));
    if (ipam === null) {
      if (isUnused) await arpProber.expectUnused(cidr);
      return { cidr, fresh: false };
    }
    // A new address needs the approval of the peer that owns its range, because that peer may be
    // using it. An address that is already on the interface only has to be recorded.
    const request = { ident, cidr, watched: isWatched, optimistic: !isUnused, anycast };
    return { cidr, fresh: await ipam.client.claim(request, { ...options, isUnused }) };
  }

  /**
   * Returns whether two addresses refer to the same allocation. An IPv4 address and the IPv6
   * address derived from it count as the same.
   */
  #isSameAllocation(a: Ip, b: Ip): boolean {
    const { ipv6Mapping } = this.#context.hostDeps;
    return ipv6Mapping.toIpv4(a) === ipv6Mapping.toIpv4(b);
  }

  /**
   * Returns the addresses that a detach or hide request refers to. A subnet argument selects the
   * allocated addresses in `present` that lie in that subnet. An explicit address is always
   * selected, even if it is not in `present`.
   */
  #chooseAddresses(wanted: readonly AddressArgument[], present: readonly Cidr[]): Cidr[] {
    const { ipam } = this.#context;
    const { ipv6Mapping } = this.#context.hostDeps;
    const chosen = new Map<string, Cidr>();
    // A workload can configure an IPv6 prefix length that has no IPv4 form.
    const candidates = present.filter((cidr) => ipv6Mapping.toIpv4Cidr(cidr) !== null);
    for (const argument of wanted) {
      if (argument.kind === 'exact') {
        // Compare addresses in their IPv4 form, so that a derived IPv6 address matches the IPv4
        // address that it was derived from.
        const name = formatCidr(ipv6Mapping.requireIpv4Cidr(argument.cidr));
        const cidr = candidates.find(
          (existing) => formatCidr(ipv6Mapping.requireIpv4Cidr(existing)) === name,
        );
        chosen.set(name, cidr ?? argument.cidr);
        continue;
      }
      const subnet = argument.subnet ?? (ipam as AddressService).defaultSubnet;
      const range = cidrToHostRange(toIpv4Cidr(ipv6Mapping.requireIpv4Cidr(subnet)));
      for (const cidr of candidates) {
        const isHeld = ipam?.client.findOwner(cidr.address) != null;
        const ipv4 = ipv6Mapping.requireIpv4Cidr(cidr);
        if (isHeld && rangeContains(range, toIpv4(ipv4.address)))
          chosen.set(formatCidr(ipv4), cidr);
      }
    }
    return [...chosen.values()];
  }

  /**
   * Returns the addresses in the requested subnets that are allocated to `ident` but are not in
   * `chosen`. The caller must release these too, although they are not on the interface.
   */
  #remainingAddresses(
    wanted: readonly AddressArgument[],
    ident: string,
    chosen: readonly Cidr[],
  ): Cidr[] {
    const { ipam } = this.#context;
    const { ipv6Mapping } = this.#context.hostDeps;
    if (ipam === null) return [];
    const allocated = wanted.flatMap((argument) =>
      argument.kind === 'any' ? ipam.client.lookup(ident, argument.subnet) : [],
    );
    const seen = new Set(chosen.map(({ address }) => ipv6Mapping.toIpv4(address)));
    return allocated.filter(({ address }) => {
      const isNew = !seen.has(address);
      seen.add(address);
      return isNew;
    });
  }

  /**
   * Returns the removed addresses to the allocator. An address stays allocated if the interface
   * still has the same address with a different prefix length. It also stays allocated if `ident`
   * does not own it, because a workload can put any address on its interface.
   * @param before The interface's addresses before the removal.
   */
  async #release(ident: string, removed: readonly Cidr[], before: readonly Cidr[]): Promise<void> {
    const client = this.#context.ipam?.client;
    const gone = new Set(removed.map(formatCidr));
    const left = before.filter((cidr) => !gone.has(formatCidr(cidr)));
    for (const { address } of removed) {
      const isKept = left.some((cidr) => this.#isSameAllocation(cidr.address, address));
      if (!isKept) await client?.freeIfOwnedBy(ident, address);
    }
  }
}

type AddressArgument =
  | { readonly kind: 'exact'; readonly cidr: Cidr }
  /** Any free address in `subnet`, or in the default subnet if that is null. */
  | { readonly kind: 'any'; readonly subnet: Cidr | null };

/**
 * Parses arguments of the form `net:default`, `net:CIDR`, `ip:CIDR` or `CIDR`, in IPv4 or IPv6. An
 * empty list means `net:default`.
 * @throws {RequestError} If an argument is invalid.
 */
export function parseAddressArguments(args: readonly string[]): AddressArgument[] {
  if (args.length === 0) return [{ kind: 'any', subnet: null }];
  return args.map((arg): AddressArgument => {
    if (arg === 'net:default') return { kind: 'any', subnet: null };
    if (arg.startsWith('net:')) {
      const text = arg.slice('net:'.length);
      return {
        kind: 'any',
        subnet: IPV6_NETWORK.test(text) ? parseCidr(text) : parseNetwork(text),
      };
    }
    return { kind: 'exact', cidr: parseInterfaceCidr(arg.replace(/^ip:/, '')) };
  });
}

/**
 * Parses an IPv4 subnet.
 * @throws {RequestError} `cidr-invalid` or `ipam-subnet-invalid`, with the same message as Weave
 *   Net 2.
 */
export function parseNetwork(text: string): Cidr {
  if (IPV6_NETWORK.test(text)) {
    throw new RequestError('cidr-invalid', `invalid Non-IPv4 address not supported: ${text}`);
  }
  try {
    return fromNumericIpv4Cidr(parseSubnet(text));
  } catch (error) {
    if (error instanceof RequestError) throw error;
    throw new RequestError('cidr-invalid', (error as Error).message);
  }
}
