/**
 * Decides which clients may query the DNS server: clients on a directly connected network, as with
 * dnsmasq's `local-service`, and clients listed in `--dns-allow`.
 */
import { BlockList, isIPv4 } from 'node:net';
import { networkInterfaces } from 'node:os';
import { isIpv6 } from '../../lib/core/ip.js';
import { InterfaceChangeMonitor } from '../../lib/sys/netlink/route-change-monitor.js';
import { withRouteNetlink } from '../../lib/sys/netlink/rtnetlink.js';

export interface LocalAddress {
  readonly address: string;
  readonly prefixLength: number;
  readonly isIpv4: boolean;
  /** Whether this is an IPv6 link-local address, which cannot be used without a zone ID. */
  readonly isLinkLocal: boolean;
  readonly isInternal: boolean;
  readonly interfaceName: string;
}

let known: readonly LocalAddress[] | null = null;
/** Reports whether `known` is out of date. It is null until the addresses have been read. */
let changes: InterfaceChangeMonitor | null = null;

/**
 * Returns the addresses of all interfaces that are up. If they cannot be read, for example because
 * file descriptors are exhausted, returns the previous result. Reading them takes a millisecond or
 * more, so they are cached until the kernel announces a change.
 * @throws {Error} If there is no previous result.
 */
export function listHostInterfaceAddresses(): readonly LocalAddress[] {
  try {
    if (known !== null && changes?.pollHasChanged() === false) return known;
    changes ??= new InterfaceChangeMonitor();
    known = readAddresses();
  } catch (error) {
    changes?.close();
    changes = null;
    if (known === null) throw error;
  }
  return known;
}

function readAddresses(): readonly LocalAddress[] {
  const running = Object.entries(networkInterfaces()).flatMap(([label, list = []]) =>
    list.map(({ address, family, internal, cidr }) => ({
      address,
      prefixLength: Number(cidr?.split('/')[1]),
      isIpv4: family === 'IPv4',
      isLinkLocal: family === 'IPv6' && /^fe[89ab]/i.test(address),
      isInternal: internal,
      // Secondary addresses may have labels such as `eth0:1`.
      interfaceName: label.split(':', 1)[0] as string,
    })),
  );
  return [...running, ...addressesWithoutCarrier(new Set(running.map(({ address }) => address)))];
}

/**
 * Returns the addresses of interfaces that have no carrier. Node's `networkInterfaces` omits these
 * interfaces. `docker0` has no carrier while no container is running, but the next container may
 * send queries immediately.
 * @param known The addresses that Node has already listed.
 */
function addressesWithoutCarrier(known: ReadonlySet<string>): readonly LocalAddress[] {
  return withRouteNetlink((netlink) => {
    const others = netlink
      .addresses()
      .filter(({ address, isGlobal }) => isGlobal && !known.has(address));
    if (others.length === 0) return [];
    const links = new Map(netlink.links().map((link) => [link.index, link]));
    return others.flatMap(({ interfaceIndex, address, prefixLength }) => {
      const link = links.get(interfaceIndex);
      if (link?.isUp !== true) return [];
      return [
        {
          address,
          prefixLength,
          interfaceName: link.name,
          isIpv4: !isIpv6(address),
          isLinkLocal: false,
          isInternal: false,
        },
      ];
    });
  });
}

/**
 * A query from an unknown client triggers a rescan of the host's interfaces. This is the minimum
 * interval between such rescans.
 */
const RESCAN_INTERVAL_MS = 100;

export class DnsClientAllowlist {
  readonly #allowedCidrs: readonly string[];
  #servedNetworks = new BlockList();
  #networksFingerprint = '';
  #scannedAtMs = 0;
  #hasChanged = false;

  /**
   * Creates the list of networks whose clients may query the server.
   * @param allowed IPv4 or IPv6 CIDRs to serve in addition to the host's directly connected
   *   networks.
   */
  constructor(allowed: readonly string[]) {
    this.#allowedCidrs = allowed;
    this.refresh();
  }

  /**
   * Rescans the host's interfaces. Returns whether the served networks have changed since the last
   * call.
   */
  refresh(): boolean {
    this.#scanInterfaces();
    const hasChanged = this.#hasChanged;
    this.#hasChanged = false;
    return hasChanged;
  }

  #scanInterfaces(): void {
    this.#scannedAtMs = performance.now();
    const localCidrs = listHostInterfaceAddresses().map(
      ({ address, prefixLength }) => `${address}/${prefixLength}`,
    );
    const key = localCidrs.join();
    if (key === this.#networksFingerprint) return;
    this.#networksFingerprint = key;
    this.#hasChanged = true;
    this.#servedNetworks = new BlockList();
    for (const cidr of [...this.#allowedCidrs, ...localCidrs]) addCidr(this.#servedNetworks, cidr);
  }

  /**
   * Returns whether a client may query the server. An unknown client triggers a rescan, because it
   * may be on a container network that was just created.
   */
  isAllowed(address: string): boolean {
    const plain = address.replace(/^::ffff:(?=\d+\.)/i, '').replace(/%.*$/, '');
    const isListed = (): boolean =>
      this.#servedNetworks.check(plain, isIPv4(plain) ? 'ipv4' : 'ipv6');
    if (isListed()) return true;
    if (performance.now() - this.#scannedAtMs < RESCAN_INTERVAL_MS) return false;
    this.#scanInterfaces();
    return isListed();
  }
}

function addCidr(list: BlockList, cidr: string): void {
  const [address = '', length = ''] = cidr.split('/');
  list.addSubnet(address, Number(length), isIPv4(address) ? 'ipv4' : 'ipv6');
}
