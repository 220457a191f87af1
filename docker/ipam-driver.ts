/**
 * Gives container engines addresses from the router's allocator: the IPAM driver of the plugin.
 *
 *   RequestAddress ─┬─ exact ───────────────────────────────> claim
 *                   └─ any ─ restarted container? ─ yes ─> the address it had
 *                                                 └ no ──> allocate
 *
 * Source: docs/reference/docker.md 1 "Routes"; libnetwork, docs/ipam.md.
 */
import type { Env } from '../core/env.js';
import { errorCode, RequestError } from '../core/errors.js';
import { type Cidr, cidrContains, formatCidr, type Ip, isIpv6, parseIp } from '../core/ip.js';
import { SerialQueue } from '../core/serial-queue.js';
import { ANONYMOUS_IDENT, EXPOSE_IDENT } from '../ipam/interfaces.js';
import type { IpamRunner } from '../ipam/io/runner.js';
import { type AddressPool, makePool, parsePoolId, poolId } from './address-pool.js';
import type { Lease, Leases } from './leases.js';

/** The part of the allocator that is used here. Addresses are filed under their own text. */
export interface EngineAddresses {
  readonly defaultSubnet: Cidr;
  readonly runner: Pick<IpamRunner, 'allocate' | 'claim' | 'explain' | 'free' | 'holderOf'>;
}

const HOLDER = { ident: ANONYMOUS_IDENT, watched: false };

export interface IpamDriverDeps {
  /** null: the allocator is off. */
  readonly addresses: EngineAddresses | null;
  readonly leases: Leases;
  /**
   * @param ids of containers.
   * @returns those that an engine is starting now; null: no engine can tell.
   */
  readonly findStarting: (ids: readonly string[]) => Promise<ReadonlySet<string> | null>;
  /** @returns whether an interface of this host's workloads has the address. */
  readonly isPresent: (address: Ip) => Promise<boolean>;
  /** Aborted after this time. */
  readonly after: (ms: number) => AbortSignal;
  /** A container does not have this address any more. */
  readonly onReleased: (lease: Lease) => void;
  readonly env: Env;
}

export interface PoolRequest {
  readonly Pool: string;
  readonly SubPool: string;
  readonly V6: boolean;
}

export interface AddressRequest {
  readonly PoolID: string;
  readonly Address: string;
  readonly Options: Readonly<Record<string, unknown>>;
}

const GATEWAY = 'com.docker.network.gateway';
/** Engines wait for half a minute, then report something less clear. */
const REQUEST_TIMEOUT_MS = 20_000;
/** After this time, a network without free addresses takes those of stopped containers. */
const SEARCH_TIMEOUT_MS = 2_000;
/** Containers about which an engine is asked when one starts; those that stopped last. */
const MAX_ASKED = 64;

export class IpamDriver {
  readonly #deps: IpamDriverDeps;
  /** Serialises requests for the same address. BOUNDED by the connections of the plugin. */
  readonly #queue = new SerialQueue();

  constructor(deps: IpamDriverDeps) {
    this.#deps = deps;
  }

  requestPool({ Pool, SubPool, V6 }: PoolRequest) {
    if (V6) {
      const text =
        'create the network without --ipv6: containers get IPv6 addresses together with their IPv4 addresses';
      throw new RequestError('pool-invalid', text);
    }
    const pool = makePool(Pool, SubPool, this.#addresses.defaultSubnet);
    const subnet = formatCidr(pool.subnet);
    // Containers have no gateway in the overlay. An engine would allocate an address for one unless
    // it gets some address here.
    return { PoolID: poolId(pool), Pool: subnet, Data: { [GATEWAY]: subnet } };
  }

  /** @returns `a.b.c.d/n`. @throws {RequestError} */
  async requestAddress({ PoolID, Address, Options }: AddressRequest): Promise<string> {
    const pool = parsePoolId(PoolID, this.#addresses.defaultSubnet);
    const signal = this.#deps.after(REQUEST_TIMEOUT_MS);
    if (Address === '') return formatCidr(await this.#useAny(pool, signal));
    const cidr = { address: parseIp(Address), prefixLength: pool.subnet.prefixLength };
    if (!cidrContains(pool.subnet, cidr.address)) {
      const text = `${Address} is not in the subnet ${formatCidr(pool.subnet)} of the network`;
      throw new RequestError('address-outside', text);
    }
    const isGateway = Options['RequestAddressType'] === GATEWAY;
    if (!isPretendedGateway(pool, cidr.address)) {
      await this.#queue.run(Address, () => this.#useExact(cidr, isGateway, signal));
    }
    return formatCidr(cidr);
  }

  /** Idempotent. @throws {RequestError} */
  async releaseAddress({ PoolID, Address }: Omit<AddressRequest, 'Options'>): Promise<void> {
    const address = parseIp(Address);
    // It is of no pool, and goes with its IPv4 address.
    if (isIpv6(address)) return;
    const pool = parsePoolId(PoolID, this.#addresses.defaultSubnet);
    if (!isPretendedGateway(pool, address)) await this.release(address);
  }

  async release(address: Ip): Promise<void> {
    const { leases, onReleased } = this.#deps;
    const lease = leases.at(address);
    if (lease === null) {
      // Weave Net 2 allocated it, or what was stored of the leases is lost.
      const { runner } = this.#addresses;
      if (runner.holderOf(address) === address) await this.#free(address);
      return;
    }
    if (!lease.isReleased) onReleased(lease);
    if (lease.container === null || lease.isForeign) await this.drop(address);
    else leases.update(address, { isReleased: true, endpoint: null });
  }

  /** The container is gone for good, or another one needs the address. */
  async drop(address: Ip): Promise<void> {
    this.#deps.leases.drop(address);
    await this.#free(address);
  }

  /** Its engine has removed a container: nothing is reserved for it any more. */
  async forget(container: string): Promise<void> {
    const reserved = this.#deps.leases
      .list()
      .filter((lease) => lease.isReleased && lease.container?.id === container);
    // At once: while the first is being stored, an engine may give the next to another container.
    await Promise.all(reserved.map(({ cidr }) => this.drop(cidr.address)));
  }

  async #free(address: Ip): Promise<void> {
    const runner = this.#deps.addresses?.runner;
    const holder = runner?.holderOf(address) ?? null;
    if (holder !== null) await runner?.free(holder, address);
  }

  /**
   * An address that the engine's own allocator chose, which knows nothing of other hosts.
   * @throws {RequestError} if it is in use.
   */
  async useForeign(cidr: Cidr): Promise<void> {
    const { addresses, leases, after } = this.#deps;
    const text = cidr.address;
    await this.#queue.run(text, async () => {
      if (addresses !== null) {
        const holder = addresses.runner.holderOf(cidr.address);
        if (holder !== null) throw inUse(cidr, holder);
        await this.#claim(cidr, false, after(REQUEST_TIMEOUT_MS));
      }
      leases.use(cidr, { isForeign: true });
    });
  }

  get #addresses(): EngineAddresses {
    const { addresses } = this.#deps;
    if (addresses !== null) return addresses;
    throw new RequestError(
      'ipam-off',
      'the allocator of the Weave Net router is off; start the router with --ipalloc-range',
    );
  }

  async #useExact(cidr: Cidr, isGateway: boolean, signal: AbortSignal): Promise<void> {
    const { leases, isPresent } = this.#deps;
    const { address } = cidr;
    const holder = this.#addresses.runner.holderOf(address);
    if (isGateway && holder === EXPOSE_IDENT) return;
    const lease = leases.at(address);
    if (holder !== null && lease?.isReleased !== true) {
      // The release may have been lost while no router ran.
      const mayBeStale = holder === address && !leases.isNew(address);
      if (!mayBeStale || (await isPresent(address))) {
        throw inUse(cidr, lease?.container?.name ?? holder);
      }
    }
    // Asked again: its release may have come meanwhile.
    const isFree = this.#addresses.runner.holderOf(address) === null;
    if (isFree) await this.#claim(cidr, true, signal);
    leases.use(cidr);
  }

  /** @param optimistic do not wait for an owner that cannot be reached. */
  async #claim(cidr: Cidr, optimistic: boolean, signal: AbortSignal): Promise<void> {
    const request = { ...HOLDER, cidr, optimistic };
    const options = { signal, isUnused: true };
    await this.#inTime(signal, cidr, () => this.#addresses.runner.claim(request, options));
  }

  async #useAny(pool: AddressPool, signal: AbortSignal): Promise<Cidr> {
    const { leases } = this.#deps;
    const previous = await this.#findPrevious(pool.range);
    const { address } = previous?.cidr ?? (await this.#allocate(pool.range, signal));
    const cidr = { address, prefixLength: pool.subnet.prefixLength };
    leases.use(cidr);
    return cidr;
  }

  /**
   * Engines don't say for which container they ask. It is one of those that they are starting. When
   * several start at once, they may get each other's addresses.
   */
  async #findPrevious(range: Cidr): Promise<Lease | null> {
    const { leases, findStarting } = this.#deps;
    const stopped = leases.released(range).slice(-MAX_ASKED);
    const ids = stopped.flatMap(({ container }) => container?.id ?? []);
    if (ids.length === 0) return null;
    // An engine that answers no questions is starting itself, and with it what ran before.
    const starting = (await findStarting(ids)) ?? new Set(ids);
    // Read again: another request may have taken some meanwhile.
    const left = leases.released(range);
    return left.find(({ container }) => starting.has(container?.id ?? '')) ?? null;
  }

  async #allocate(range: Cidr, signal: AbortSignal): Promise<Cidr> {
    const { leases, after } = this.#deps;
    const { log } = this.#deps.env;
    const allocate = async (signal: AbortSignal): Promise<Cidr> => {
      const request = { ...HOLDER, subnet: range };
      return (await this.#addresses.runner.allocate(request, { signal })).cidr;
    };
    if (leases.released(range).length > 0) {
      try {
        return await allocate(after(SEARCH_TIMEOUT_MS));
      } catch (error) {
        if (errorCode(error) !== 'ipam-cancelled') throw error;
      }
      const [oldest] = leases.released(range);
      if (oldest !== undefined) {
        log.info('no address is free; reusing that of a stopped container', {
          address: formatCidr(oldest.cidr),
          container: oldest.container?.name,
        });
        await this.drop(oldest.cidr.address);
      }
    }
    return await this.#inTime(signal, range, () => allocate(signal));
  }

  async #inTime<T>(signal: AbortSignal, wanted: Cidr, work: () => Promise<T>): Promise<T> {
    try {
      return await work();
    } catch (error) {
      if (!signal.aborted) throw error;
      const reasons = this.#addresses.runner
        .explain()
        .map(({ text }) => text)
        .join('; ');
      const text = `no address from ${formatCidr(wanted)} within ${REQUEST_TIMEOUT_MS / 1000} s`;
      throw new RequestError('ipam-timeout', reasons === '' ? text : `${text}: ${reasons}`);
    }
  }
}

/** See `requestPool`. */
const isPretendedGateway = ({ subnet }: AddressPool, address: Ip): boolean =>
  address === subnet.address;

const inUse = (cidr: Cidr, holder: string): RequestError =>
  new RequestError(
    'address-in-use',
    `address ${formatCidr(cidr)} is already in use on this host by ${holder}`,
  );
