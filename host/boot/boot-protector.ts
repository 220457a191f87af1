/**
 * Saves the rules of boot-rules.ts, and deletes their table once the router's own protection is in
 * force. deploy/weave-exit-block.service loads them before the network starts, or else
 * load-boot-rules.ts as the router starts.
 */
import { isDeepStrictEqual } from 'node:util';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import { errorText } from '../../lib/core/errors.ts';
import { createFactMap, derive, untracked } from '../../lib/core/facts.ts';
import { runAgainAfter } from '../../lib/core/io/deadlines.ts';
import { DebouncedSaver } from '../../lib/core/io/debounced-saver.ts';
import { Follower } from '../../lib/core/io/follower.ts';
import { replaceFile } from '../../lib/core/io/replace-file.ts';
import { readSockets, SocketState } from '../../lib/core/io/socket-table.ts';
import { readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import { anyCidrContains, type Cidr, toHostCidr } from '../../lib/core/ip.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import { renderDeleteTablesScript, renderTablesScript } from '../firewall/nft-table-spec.ts';
import type { HostNetworkContext } from '../linux/host-deps.ts';
import { runInsideNetns } from '../linux/netns-manager.ts';
import type { BootProtection } from '../reconciler/kernel-plan.ts';
import { writeTablesOnce } from '../reconciler/table-writer.ts';
import type { HostRouteManager } from '../routes/host-route-manager.ts';
import { BOOT_TABLE, buildBootTable } from './boot-rules.ts';

/** The kernel does not announce that a stranded socket has closed. */
const STRANDED_CHECK_MS = 5000;
/** Limits the CPU time that is lost to a program which keeps loading the table. */
const RELEASE_PACE = { delayMs: 0, intervalMs: 200 };

export class BootProtector {
  readonly #context: HostNetworkContext;
  readonly #routes: HostRouteManager;
  readonly #saver: DebouncedSaver;
  /** Each feature's protection, or null until the feature's own routes and rules are in force. */
  readonly #protections = createFactMap<string, BootProtection | null>();
  #followers: readonly Follower[] | null = null;
  /** The content of the file, or of its next write. It is null if there was no file. */
  #script: string | null = null;
  /** The last script that was applied to the table, and the table's fingerprint afterwards. */
  #released: { readonly script: string; readonly fingerprint: string } | null = null;

  constructor(context: HostNetworkContext, routes: HostRouteManager) {
    this.#context = context;
    this.#routes = routes;
    const save = () => replaceFile(this.#path, this.#script ?? '');
    this.#saver = new DebouncedSaver('boot rules', { save, health: context.env.health });
  }

  /**
   * Makes the boot rules stay until the feature has called the returned function, which it must do
   * whenever its own routes and rules have been applied. Register before the mesh starts.
   */
  register(feature: string): (protection: BootProtection) => void {
    this.#protections.set(feature, null);
    return (protection) => {
      const before = untracked(() => this.#protections.get(feature));
      if (!isDeepStrictEqual(protection, before)) this.#protections.set(feature, protection);
    };
  }

  /** Starts to save the rules, and to delete their table when it is no longer needed. */
  start(firewall: { readonly isInForce: boolean }): void {
    if (this.#followers !== null) return;
    const { scheduler, health } = this.#context.env;
    this.#script = readTextOrNull(this.#path);
    // The previous run's file may protect what this run does not know yet.
    const isInherited = this.#script !== null;
    const save = scheduler.follow('the boot rules', () => {
      if (isInherited ? !this.#isComplete : this.#protections.size === 0) return;
      const script = this.#render(this.#listProtections());
      if (script === this.#script) return;
      this.#script = script;
      this.#saver.markChanged();
    });
    const isReplaced = derive(
      () => this.#isComplete && this.#routes.isInForce && firewall.isInForce,
    );
    const release = new Follower(
      () => isReplaced.value && this.#releaseTable(),
      () => {},
      RELEASE_PACE,
    );
    this.#followers = [save, release];
    health.watch(() => {
      if (release.failure === null) return null;
      return OPERATION_FAILED.create(
        'firewall/boot rules',
        `failed to delete the nftables table ${BOOT_TABLE.name} (${errorText(release.failure.error)}), so published ports stay closed`,
      );
    });
  }

  /** Writes any pending change. The file and the table stay as they are afterwards. */
  async stop(): Promise<void> {
    this.#followers ??= [];
    await Promise.all(this.#followers.map((follower) => follower.stop()));
    await this.#saver.flush();
    await this.#saver.end();
  }

  get #path(): string {
    return `${this.#context.config.dbPrefix}${StateFileName.bootRules}`;
  }

  get #isComplete(): boolean {
    return this.#protections.size > 0 && ![...this.#protections.values()].includes(null);
  }

  #render(protections: readonly BootProtection[]): string {
    const { config, ip, netns } = this.#context;
    const others = ip.links(netns.host, 'paths').filter(({ name }) => name !== config.bridge);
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
    const { nft, netns, monitor, env } = this.#context;
    const read = (): string => nft.fingerprint(netns.host, [BOOT_TABLE]);
    // A saved ruleset may bring the table back at any time.
    monitor.changeCount('ruleset');
    if (read() === '') return;
    const networks = this.#listStrandedDestinations();
    if (networks.length > 0) runAgainAfter(env.clock, STRANDED_CHECK_MS);
    const script =
      networks.length === 0 ? renderDeleteTablesScript([BOOT_TABLE]) : this.#render([{ networks }]);
    if (isDeepStrictEqual(this.#released, { script, fingerprint: read() })) return;
    await writeTablesOnce(this.#context, script);
    this.#released = networks.length === 0 ? null : { script, fingerprint: read() };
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
      .filter((address) => anyCidrContains(networks, address));
    return [...new Set(addresses)].map(toHostCidr);
  }
}
