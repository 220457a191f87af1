/**
 * Implements `--discovery multicast`, which finds routers on the local network and connects to
 * them.
 */

import { isWorkloadInterface } from '../../host/index.js';
import type { Env } from '../../lib/core/env.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { LanDiscoverySockets } from '../../mesh/io/lan-discovery-sockets.js';
import { deriveLanAnnouncementKey } from '../../mesh/lan/lan-announcement.js';
import { MulticastDiscovery } from '../../mesh/lan/multicast-discovery.js';
import type { ResolvedTarget } from '../../mesh/peer/configured-peers.js';

export interface LanDiscoveryOptions {
  readonly localPeer: PeerName;
  readonly port: number;
  /**
   * The pre-shared key with which discovery announcements are authenticated, or null if the network
   * has no password. It must be kept secret.
   */
  readonly psk: Uint8Array | null;
  readonly bridgeName: string;
  /** The names of additional Docker bridges (`--docker-bridge`). Discovery does not run on them. */
  readonly dockerBridges: readonly string[];
}

export interface LanDiscoveryDeps {
  readonly env: Env;
  readonly mesh: {
    canGossipWith(peer: PeerName): boolean;
    connect(items: readonly ResolvedTarget[], replace: boolean): void;
    forget(texts: readonly string[]): void;
  };
}

export class LanDiscovery {
  readonly #deps: LanDiscoveryDeps;
  readonly #discovery: MulticastDiscovery;
  readonly #sockets: LanDiscoverySockets;
  #timer: NodeJS.Timeout | undefined;

  constructor(options: LanDiscoveryOptions, deps: LanDiscoveryDeps) {
    const { localPeer, port, psk, bridgeName, dockerBridges } = options;
    this.#deps = deps;
    const { mesh } = deps;
    const { clock, random, log } = deps.env;
    this.#discovery = new MulticastDiscovery(
      { name: localPeer, port, hmacKey: deriveLanAnnouncementKey(psk) },
      { random, isKnown: (peer) => mesh.canGossipWith(peer) },
      clock.nowMs(),
    );
    this.#sockets = new LanDiscoverySockets({
      onDatagram: (bytes, source) => {
        this.#discovery.handleDatagram(bytes, source, clock.nowMs());
        this.#drainActions();
      },
      isExcluded: (name) => isWorkloadInterface(name, bridgeName, dockerBridges),
      log,
    });
  }

  get counters(): Readonly<Record<string, number>> {
    return this.#discovery.counters;
  }

  /**
   * Opens the multicast sockets and starts announcing this router.
   * @throws {WeaveError} `lan-listen-failed`
   */
  async start(): Promise<void> {
    await this.#sockets.open();
    this.#tick();
  }

  stop(): void {
    clearTimeout(this.#timer);
    this.#sockets.close();
  }

  #tick(): void {
    const { clock } = this.#deps.env;
    this.#discovery.handleTimeout(clock.nowMs(), clock.wallMs());
    this.#drainActions();
    const waitMs = Math.max(0, this.#discovery.nextTimeoutMs() - clock.nowMs());
    this.#timer = setTimeout(() => this.#tick(), waitMs);
  }

  #drainActions(): void {
    const { mesh } = this.#deps;
    const { log } = this.#deps.env;
    for (;;) {
      const action = this.#discovery.pollAction();
      if (action === null) return;
      if (action.type === 'announce') this.#sockets.send(action.bytes);
      else if (action.type === 'forget') mesh.forget([action.text]);
      else {
        log.info('discovered a router on the local network', { address: action.item.text });
        mesh.connect([action.item], false);
      }
    }
  }
}
