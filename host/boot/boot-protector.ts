/**
 * Saves the rules of boot-rules.ts, and deletes their table once the router's own protection is in
 * force. deploy/weave-exit-block.service loads them before the network starts, or else
 * load-boot-rules.ts as the router starts.
 */
import { isDeepStrictEqual } from 'node:util';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import type { WatchedOperation } from '../../lib/core/health-tracker.ts';
import { DebouncedSaver } from '../../lib/core/io/debounced-saver.ts';
import { replaceFile } from '../../lib/core/io/replace-file.ts';
import { readSockets, SocketState } from '../../lib/core/io/socket-table.ts';
import { readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import { type Cidr, cidrContains, toHostCidr } from '../../lib/core/ip.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import { renderDeleteTablesScript, renderTablesScript } from '../firewall/nft-table-spec.ts';
import type { HostNetworkContext } from '../linux/host-deps.ts';
import { runInsideNetns } from '../linux/netns-manager.ts';
import type { HostRouteManager } from '../routes/host-route-manager.ts';
import { BOOT_TABLE, type BootProtection, buildBootTable } from './boot-rules.ts';

export class BootProtector {
  readonly #context: HostNetworkContext;
  readonly #routes: HostRouteManager;
  readonly #saver: DebouncedSaver;
  readonly #removal: WatchedOperation;
  /** Each feature's protection, or null until the feature's own routes and rules are in force. */
  readonly #protections = new Map<string, BootProtection | null>();
  /** The content of the file, or of its next write. It is null if there was no file. */
  #script: string | null = null;
  /** Whether the file is from the previous run, and may protect what this run does not know yet. */
  #isInherited = false;
  /** The last script that was applied to the table, and the table's fingerprint afterwards. */
  #released: { readonly script: string; readonly fingerprint: string } | null = null;
  #releasing: Promise<unknown> = Promise.resolve();
  #phase: 'starting' | 'running' | 'stopped' = 'starting';

  constructor(context: HostNetworkContext, routes: HostRouteManager) {
    const { health } = context.env;
    this.#context = context;
    this.#routes = routes;
    const save = () => replaceFile(this.#path, this.#script ?? '');
    this.#saver = new DebouncedSaver('boot rules', { save, health });
    this.#removal = health.watchOperation((reason) =>
      OPERATION_FAILED.create(
        'firewall/boot rules',
        `failed to delete the nftables table ${BOOT_TABLE.name} (${reason}), so published ports stay closed`,
      ),
    );
  }

  /**
   * Makes the boot rules stay until the feature has called the returned function, which it must do
   * whenever its own routes and rules have been applied. Register before the mesh starts.
   */
  register(feature: string): (protection: BootProtection) => void {
    this.#protections.set(feature, null);
    return (protection) => {
      if (isDeepStrictEqual(protection, this.#protections.get(feature))) return;
      this.#protections.set(feature, protection);
      this.update();
    };
  }

  /** Call this once the host's firewall and routes have been set up. */
  start(): void {
    if (this.#phase !== 'starting') return;
    this.#phase = 'running';
    this.#script = readTextOrNull(this.#path);
    this.#isInherited = this.#script !== null;
    this.update();
  }

  /** Saves the rules if they have changed, and deletes their table if it is no longer needed. */
  update(): void {
    if (this.#phase !== 'running' || this.#protections.size === 0) return;
    const isComplete = ![...this.#protections.values()].includes(null);
    if (!isComplete && this.#isInherited) return;
    const script = this.#render(this.#listProtections());
    if (script !== this.#script) {
      this.#script = script;
      this.#saver.markChanged();
    }
    if (!isComplete || this.#routes.hasFailed) return;
    this.#releasing = this.#releasing.then(() =>
      this.#removal.attemptAsync(() => this.#releaseTable()),
    );
  }

  /** Notices when the last stranded socket has closed, which the kernel does not announce. */
  checkStrandedSockets(): void {
    if (this.#released?.fingerprint) this.update();
  }

  /** Writes any pending change. The file and the table stay as they are afterwards. */
  async stop(): Promise<void> {
    this.#phase = 'stopped';
    await this.#releasing;
    await this.#saver.flush();
    await this.#saver.end();
  }

  get #path(): string {
    return `${this.#context.config.dbPrefix}${StateFileName.bootRules}`;
  }

  #render(protections: readonly BootProtection[]): string {
    const { config, ip, netns } = this.#context;
    const others = ip.links(netns.host).filter(({ name }) => name !== config.bridge);
    const table = buildBootTable({
      bridge: config.bridge,
      meshPort: config.port,
      peerEndpoints: this.#routes.peerEndpoints,
      otherAddresses: others.flatMap(({ addresses }) => addresses),
      protections,
    });
    return renderTablesScript([table]);
  }

  #listProtections(): BootProtection[] {
    const features = [...this.#protections.values()].flatMap((protection) => protection ?? []);
    return [{ networks: this.#routes.exposedCidrs() }, ...features];
  }

  /** Deletes the table, or reduces it to the destinations that the routes cannot protect. */
  async #releaseTable(): Promise<void> {
    const { nft, netns } = this.#context;
    const read = (): string => nft.fingerprint(netns.host, [BOOT_TABLE]);
    if (read() === '') {
      this.#released = null;
      return;
    }
    const networks = this.#listStrandedDestinations();
    const script =
      networks.length === 0 ? renderDeleteTablesScript([BOOT_TABLE]) : this.#render([{ networks }]);
    if (isDeepStrictEqual(this.#released, { script, fingerprint: read() })) return;
    await nft.apply(netns.host, script);
    this.#released = { script, fingerprint: read() };
  }

  /**
   * Lists the protected addresses to which UDP sockets were connected before their routes existed.
   * Such a socket keeps its underlay source address, so the router's routing rules would take its
   * packets for replies, and send them by the default route. See ../linux/overlay-routes.ts.
   */
  #listStrandedDestinations(): Cidr[] {
    const networks = this.#listProtections().flatMap(({ networks = [] }) => networks);
    const own = this.#routes.exposedCidrs().map(({ address }) => address);
    const addresses = runInsideNetns(this.#context.netns.host, () => readSockets('udp'))
      .filter((socket) => socket.state === SocketState.established)
      .filter((socket) => !own.includes(socket.localIp()))
      .map((socket) => socket.remoteIp())
      .filter((address) => networks.some((network) => cidrContains(network, address)));
    return [...new Set(addresses)].map(toHostCidr);
  }
}
