/**
 * Decides which clients may query the DNS server: clients on a directly connected network, as with
 * dnsmasq's `local-service`, and clients listed in `--dns-allow`.
 */

import { BlockList, isIPv4 } from 'node:net';
import { isIpv6, isLinkLocal } from '../../lib/core/ip.ts';
import { ownHostMonitor } from '../../lib/sys/netlink/host-monitor.ts';

export interface LocalAddress {
  readonly address: string;
  readonly prefixLength: number;
  readonly isIpv4: boolean;
  /** Whether this is an IPv6 link-local address, which cannot be used without a zone ID. */
  readonly isLinkLocal: boolean;
  readonly isInternal: boolean;
  readonly interfaceName: string;
}

let known: { readonly changes: number; readonly addresses: readonly LocalAddress[] } | null = null;

/**
 * Returns the addresses of all interfaces that are up. If they cannot be read, for example because
 * file descriptors are exhausted, returns the previous result. They are cached until the
 * kernel announces a change.
 * @throws {Error} If there is no previous result.
 */
export function listHostInterfaceAddresses(): readonly LocalAddress[] {
  try {
    const changes = ownHostMonitor.changeCount('interfaces');
    if (changes !== known?.changes) known = { changes, addresses: readAddresses() };
  } catch (error) {
    if (known === null) throw error;
  }
  return known.addresses;
}

function readAddresses(): readonly LocalAddress[] {
  const { links, addresses } = ownHostMonitor.interfaces('announced');
  const byIndex = new Map(links.map((link) => [link.index, link]));
  return addresses.flatMap(({ interfaceIndex, address, prefixLength, isGlobal }) => {
    const link = byIndex.get(interfaceIndex);
    // `docker0` has no carrier without containers, but the next one may send queries immediately.
    if (!link?.isUp || !(link.hasCarrier || isGlobal)) return [];
    const isIpv4 = !isIpv6(address);
    return {
      address,
      prefixLength,
      isIpv4,
      isLinkLocal: !isIpv4 && isLinkLocal({ address }),
      isInternal: link.name === 'lo',
      interfaceName: link.name,
    };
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
  #scannedAddresses: readonly LocalAddress[] | null = null;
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
    const addresses = listHostInterfaceAddresses();
    if (addresses === this.#scannedAddresses) return;
    this.#scannedAddresses = addresses;
    const localCidrs = addresses.map(({ address, prefixLength }) => `${address}/${prefixLength}`);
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
