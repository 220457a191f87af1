/**
 * The peers that the user has configured, which Weave Net 2 calls direct peers. A name may resolve
 * to several addresses, usually one per family. Together they form one dial target, which is keyed
 * by the first address.
 */
import { formatEndpoint, type Ip, parseEndpoint, parseIpOrNull } from '../../lib/core/ip.ts';
import { DEFAULT_MESH_PORT } from '../../lib/core/mesh-ports.ts';

/**
 * Prefix that identifies dial targets found by LAN discovery. It cannot clash with a host name,
 * because it contains a space.
 */
export const LAN_TARGET_PREFIX = 'lan ';

/** A configured peer whose host name has been resolved. */
export interface ResolvedTarget {
  /** The target as the user entered it. */
  readonly text: string;
  /** The resolved addresses in dialling order. Never empty. */
  readonly ips: readonly Ip[];
  /** The port to dial, or null to use this router's own port. */
  readonly port: number | null;
  /** Whether the dialer received this target in a long list, such as a large cluster's nodes. */
  readonly isInLongList?: boolean;
}

export interface ConfiguredPeer extends ResolvedTarget {
  /**
   * The key that identifies this peer in the dialer. It is normally the peer's first address, as
   * `ip:port`.
   */
  readonly target: string;
}

interface TargetIndex {
  readonly peers: readonly ConfiguredPeer[];
  /** Maps each dial target's key to all of its `ip:port` addresses. */
  readonly addressesByTarget: ReadonlyMap<string, readonly string[]>;
  /** Maps each `ip:port` address to the key of the dial target that it belongs to. */
  readonly targetByAddress: ReadonlyMap<string, string>;
  readonly userAddresses: ReadonlySet<string>;
}

export class ConfiguredPeers {
  readonly #ownPort: number;
  /**
   * Configured peers, keyed by the string that the user entered. The size of the map is limited by
   * the user's configuration.
   */
  readonly #targetsByText = new Map<string, ResolvedTarget>();
  /**
   * Lookup tables derived from the configured peers. They are set to null when the peers change,
   * and rebuilt on the next use.
   */
  #index: TargetIndex | null = null;

  constructor(ownPort: number) {
    this.#ownPort = ownPort;
  }

  set(item: ResolvedTarget): void {
    this.#targetsByText.set(item.text, item);
    this.#index = null;
  }

  /**
   * Finds configured peers by the text that the user entered, or by an address shown in the status.
   */
  find(text: string): readonly ResolvedTarget[] {
    const exact = this.#targetsByText.get(text);
    if (exact !== undefined) return [exact];
    const endpoint = parseEndpoint(text);
    const ip = endpoint?.ip ?? parseIpOrNull(text);
    const ports = endpoint === null ? [this.#ownPort, DEFAULT_MESH_PORT] : [endpoint.port];
    return this.all().filter(
      (peer) => ip !== null && peer.ips.includes(ip) && ports.includes(peer.port ?? this.#ownPort),
    );
  }

  delete(text: string): void {
    if (this.#targetsByText.delete(text)) this.#index = null;
  }

  clear(): void {
    this.#targetsByText.clear();
    this.#index = null;
  }

  /**
   * The addresses of the configured peers exactly as the user entered them, in the order in which
   * they were added.
   */
  get targetsAsEntered(): string[] {
    return [...this.#targetsByText.keys()];
  }

  all(): readonly ConfiguredPeer[] {
    return this.#getOrBuildIndex().peers;
  }

  targets(): ReadonlyMap<string, readonly string[]> {
    return this.#getOrBuildIndex().addressesByTarget;
  }

  /** Returns whether the user configured this `ip:port`, as opposed to LAN discovery. */
  isUserAddress(address: string): boolean {
    return this.#getOrBuildIndex().userAddresses.has(address);
  }

  /** Returns the dial target key for an address, which is usually the address itself. */
  targetOf(address: string): string {
    return this.#getOrBuildIndex().targetByAddress.get(address) ?? address;
  }

  #getOrBuildIndex(): TargetIndex {
    this.#index ??= this.#makeIndex();
    return this.#index;
  }

  #makeIndex(): TargetIndex {
    const targetByAddress = new Map<string, string>();
    const userAddresses = new Set<string>();
    const all = new Map<string, string[]>();
    const peers = [...this.#targetsByText.values()].map((item): ConfiguredPeer => {
      const port = item.port ?? this.#ownPort;
      const addresses = item.ips.map((ip) => formatEndpoint({ ip, port }));
      // Two names may resolve to the same host. They then share one dial target.
      const known = addresses.find((address) => targetByAddress.has(address));
      const target = targetByAddress.get(known ?? '') ?? addresses[0] ?? '';
      const others = all.get(target) ?? [];
      for (const address of addresses) {
        if (!item.text.startsWith(LAN_TARGET_PREFIX)) userAddresses.add(address);
        if (targetByAddress.has(address)) continue;
        targetByAddress.set(address, target);
        others.push(address);
      }
      all.set(target, others);
      return { ...item, target };
    });
    return { peers, addressesByTarget: all, targetByAddress, userAddresses };
  }
}
