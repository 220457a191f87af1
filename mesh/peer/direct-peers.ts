/**
 * The peers that the user has named. A name may lead to several addresses, mostly one of each
 * family: together they are one target, which the dialer knows by the first of them.
 */
import { formatEndpoint, type Ip, parseEndpoint, toIp } from '../../core/ip.js';
import { BASE_PORT } from '../../core/ports.js';

/** A direct peer whose host name has been resolved. */
export interface ConnectItem {
  /** As the user wrote it. */
  readonly text: string;
  /** In the order in which to call them; not empty. */
  readonly ips: readonly Ip[];
  /** null: our own port number. */
  readonly port: number | null;
}

export interface DirectPeer extends ConnectItem {
  /** First of its addresses, `ip:port`. */
  readonly target: string;
}

interface Index {
  readonly peers: readonly DirectPeer[];
  /** Target → all its addresses, itself included. */
  readonly addresses: ReadonlyMap<string, readonly string[]>;
  /** Address → target. */
  readonly targets: ReadonlyMap<string, string>;
}

export class DirectPeers {
  readonly #ownPort: number;
  /** Only the user adds entries. */
  readonly #items = new Map<string, ConnectItem>();
  /** null: to be made again. */
  #index: Index | null = null;

  constructor(ownPort: number) {
    this.#ownPort = ownPort;
  }

  set(item: ConnectItem): void {
    this.#items.set(item.text, item);
    this.#index = null;
  }

  /** @param text as the user wrote it, or else one of its addresses as the status shows them. */
  find(text: string): readonly ConnectItem[] {
    const exact = this.#items.get(text);
    if (exact !== undefined) return [exact];
    const { ip, port } = parseEndpoint(text) ?? { ip: toIp(text), port: BASE_PORT };
    return this.all().filter(
      (peer) => ip !== null && peer.ips.includes(ip) && (peer.port ?? this.#ownPort) === port,
    );
  }

  delete(text: string): void {
    if (this.#items.delete(text)) this.#index = null;
  }

  clear(): void {
    this.#items.clear();
    this.#index = null;
  }

  /** In the order given. */
  get texts(): string[] {
    return [...this.#items.keys()];
  }

  all(): readonly DirectPeer[] {
    return this.#indexed().peers;
  }

  targets(): ReadonlyMap<string, readonly string[]> {
    return this.#indexed().addresses;
  }

  /** @returns the address by which the dialer knows it; mostly the same. */
  targetOf(address: string): string {
    return this.#indexed().targets.get(address) ?? address;
  }

  #indexed(): Index {
    this.#index ??= this.#makeIndex();
    return this.#index;
  }

  #makeIndex(): Index {
    const targets = new Map<string, string>();
    const all = new Map<string, string[]>();
    const peers = [...this.#items.values()].map((item): DirectPeer => {
      const port = item.port ?? this.#ownPort;
      const addresses = item.ips.map((ip) => formatEndpoint({ ip, port }));
      // Two names may lead to the same host.
      const known = addresses.find((address) => targets.has(address));
      const target = targets.get(known ?? '') ?? addresses[0] ?? '';
      const others = all.get(target) ?? [];
      for (const address of addresses) {
        if (targets.has(address)) continue;
        targets.set(address, target);
        others.push(address);
      }
      all.set(target, others);
      return { ...item, target };
    });
    return { peers, addresses: all, targets };
  }
}
