/**
 * Manages the files that Weave Net puts on a Kubernetes node: the CNI plugins, their configuration
 * and the router's stored state.
 */

import { existsSync, readFileSync } from 'node:fs';
import { mkdir, readdir, readFile, rm, writeFile } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import * as z from 'zod';
import { WORKLOAD_VETH_NAME_PREFIX } from '../../../host/linux/interface-names.ts';
import { createCniConfigRemover } from '../../../host/removable-resources.ts';
import { findConflistProblems, updateConflist } from '../../../lib/api/cni-conflist-update.ts';
import {
  CONFLIST_FILE,
  DEFAULT_BRIDGE_NAME,
  DEFAULT_SOCKET_PATH,
  LEGACY_CNI_CONFIG_FILE,
  LEGACY_DATABASE_FILES,
  NODE_SET_UP_MARKER_FILE,
  StateFileName,
  WEAVE_INTERFACE_NAME_PREFIX,
} from '../../../lib/api/host-resource-names.ts';
import { createSpoolDirectory } from '../../../lib/api/io/cni-spool.ts';
import { WeaveError } from '../../../lib/core/errors.ts';
import { DurableFile } from '../../../lib/core/io/durable-file.ts';
import { replaceFile } from '../../../lib/core/io/replace-file.ts';
import { readTextIfExists } from '../../../lib/core/io/tolerant-read.ts';
import { type Cidr, isIpv6, isLinkLocal } from '../../../lib/core/ip.ts';
import type { Logger } from '../../../lib/core/log.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { withRouteNetlink } from '../../../lib/sys/netlink/rtnetlink.ts';
import type { Environment, NodeConfig } from '../options.ts';
import { CNI_CONFIG_EDITED, CNI_NOT_IN_USE } from '../problems.ts';
import { type CniDirectories, findCniDirectories } from './cni-directories.ts';
import { CniPluginDirectory } from './cni-plugin-directory.ts';
import {
  type CniConfigFile,
  findInvalidCniConfig,
  findOverridingCniConfig,
  getMultusDisabledWarning,
  hasOtherCniConfig,
  usesMultus,
} from './cni-precedence.ts';
import { detachAllPods } from './detach-all-pods.ts';
import { HostCommandRunner } from './host-command-runner.ts';
import { HostPortCheck } from './host-port-check.ts';

const DEFAULT_PLUGIN = '/usr/local/lib/weave-net/weave-net';
/**
 * The name of the directory in which the CNI plugin saves DEL requests while the router is down. It
 * is located next to the router's state files.
 */
const SPOOL_DIRECTORY = 'cni';

const bridgeSchema = z.array(z.string());

export interface NodeFileManagerOptions {
  /** The directory under which the host's directories are mounted in this container. */
  readonly hostRoot: string;
  readonly cniDirectories: CniDirectories;
  /** The path of the CNI plugin script in the image. */
  readonly pluginPath: string;
  /** The path prefix of the router's state files, as set by the `--db-prefix` option. */
  readonly dbPrefix: string;
  /** A host directory that is emptied on reboot. */
  readonly runDirectory: string;
  /** Whether hairpin mode is enabled, which lets a pod reach itself through a Service. */
  readonly hairpin: boolean;
  readonly log: Logger;
}

/**
 * Returns the paths at which the DaemonSet mounts the host's default CNI directories into this
 * container.
 * @param pluginsOnHost The host path of the `cni-bin` volume.
 */
const mountedDirectories = (
  hostRoot: string,
  pluginDirectoryOnHost = '/opt/cni/bin',
): CniDirectories => ({
  pluginDirectory: join(hostRoot, 'opt/cni/bin'),
  pluginDirectoryOnHost,
  configDirectory: join(hostRoot, 'etc/cni/net.d'),
});

/** Creates a `NodeFileManager` that uses the container runtime's actual CNI directories. */
export async function createNodeFileManager(
  { hostRoot: mounted, procPath, dbPrefix, socketPath, kubernetes }: NodeConfig,
  env: Environment,
  log: Logger,
): Promise<NodeFileManager> {
  // When Weave Net is a secondary network, its pod does not mount the CNI directories. Access them
  // through the host's /proc instead.
  const hostRoot = kubernetes?.isSecondNetwork ? join(procPath, '1/root') : mounted;
  const defaults = mountedDirectories(hostRoot, env['CNI_BIN_DIR'] || undefined);
  return new NodeFileManager({
    hostRoot,
    dbPrefix,
    log,
    hairpin: kubernetes?.hairpin ?? true,
    cniDirectories: await findCniDirectories(defaults, procPath, log, sleep),
    pluginPath: env['WEAVE_PLUGIN'] || DEFAULT_PLUGIN,
    runDirectory: dirname(socketPath ?? DEFAULT_SOCKET_PATH),
  });
}

export class NodeFileManager {
  readonly hostPorts: HostPortCheck;
  readonly #options: NodeFileManagerOptions;
  readonly #hostRunner: HostCommandRunner;
  readonly #plugins: CniPluginDirectory;
  readonly #configDirectory: string;
  /** The CIDRs that this router and its predecessors have assigned to the bridge. */
  readonly bridgeAddresses: DurableFile<readonly string[]>;

  constructor(options: NodeFileManagerOptions) {
    this.#options = options;
    const { hostRoot, cniDirectories, pluginPath, dbPrefix } = options;
    this.#hostRunner = new HostCommandRunner(join(hostRoot, 'proc'));
    this.hostPorts = new HostPortCheck(this.#hostRunner);
    const usual = mountedDirectories(hostRoot).pluginDirectory;
    this.#plugins = new CniPluginDirectory(cniDirectories, usual, pluginPath, this.#hostRunner);
    this.#configDirectory = cniDirectories.configDirectory;
    const bridge = `${dbPrefix}${StateFileName.bridge}`;
    this.bridgeAddresses = new DurableFile(bridge, bridgeSchema, options);
  }

  /**
   * Installs the CNI plugins. This is idempotent.
   * @throws {WeaveError} `plugin-not-executable`
   */
  async installPlugin({ withReference } = { withReference: true }): Promise<void> {
    // Create the directory in which the CNI plugin saves DEL requests while the router is down. It
    // is needed even before the first new pod is added, because existing pods may be deleted at any
    // time.
    createSpoolDirectory(join(dirname(this.#options.dbPrefix), SPOOL_DIRECTORY));
    await this.#plugins.install(withReference);
  }

  /**
   * Installs the CNI plugin if the node uses Multus, whose network attachment definitions refer to
   * it. This is idempotent. Returns a warning if Multus is installed but disabled, or null
   * otherwise.
   */
  async installForMultus(): Promise<Problem | null> {
    const files = await this.#configs();
    if (!usesMultus(files)) return getMultusDisabledWarning(files);
    await this.installPlugin({ withReference: false });
    await this.#markConfigured();
    return null;
  }

  get #conflistPath(): string {
    return join(this.#configDirectory, CONFLIST_FILE);
  }

  /**
   * The path of the `configured` marker file. If the file exists, this node has been set up since
   * it last booted. The file is created at the end of setup, in a directory that is emptied on
   * reboot.
   */
  get #configuredMarkerPath(): string {
    return join(this.#options.runDirectory, NODE_SET_UP_MARKER_FILE);
  }

  /**
   * Returns true if node setup has not completed since the host booted. Setup leaves a marker file
   * in /run. A node with attached pods counts as set up even without that file, because another
   * program may have cleaned up /run, or Weave Net 2 may have set up the node.
   */
  isAwaitingSetup(): boolean {
    return !existsSync(this.#configuredMarkerPath) && !this.hasPods();
  }

  /**
   * Checks that Weave Net is not already the node's primary network. Switching it to second-network
   * mode would leave pods without connectivity and policy enforcement.
   * @throws {WeaveError} `is-only-network`
   */
  assertNotPrimaryNetwork(): void {
    if (!existsSync(this.#conflistPath)) return;
    throw new WeaveError(
      'is-only-network',
      `cannot run as a second network because Weave Net is already this cluster's primary network (found ${CONFLIST_FILE}); uninstall it first as described in docs/kubernetes.md, or reapply the previous manifests`,
    );
  }

  /**
   * Creates or updates Weave Net's CNI configuration file, unless an administrator has edited it.
   * Returns whether the file was written.
   */
  async writeConflist(): Promise<boolean> {
    await rm(join(this.#configDirectory, LEGACY_CNI_CONFIG_FILE), { force: true });
    const existing = readTextIfExists(this.#conflistPath);
    const text = updateConflist(existing, this.#options);
    if (text !== existing) {
      await mkdir(this.#configDirectory, { recursive: true, mode: 0o755 });
      await replaceFile(this.#conflistPath, text, 0o644);
    }
    await this.#markConfigured();
    return text !== existing;
  }

  /**
   * Returns a warning if settings have no effect because of edits to the CNI configuration file, or
   * null otherwise.
   */
  async conflistProblems(): Promise<Problem | null> {
    const text = readTextIfExists(this.#conflistPath);
    const problems = text === null ? null : findConflistProblems(text, this.#options);
    return problems === null ? null : CNI_CONFIG_EDITED.create('pods', problems);
  }

  /**
   * Returns a problem if the container runtime will not attach new pods to Weave Net. Returns null
   * if it will, or if node setup has not finished yet.
   */
  async precedenceProblem(): Promise<Problem | null> {
    if (!existsSync(this.#configuredMarkerPath)) return null;
    const describe = (reason: string, fix: string): Problem =>
      CNI_NOT_IN_USE.create('pods', `new pods will not use Weave Net: ${reason}`, fix);
    if (!existsSync(this.#conflistPath)) {
      return describe(
        `the CNI configuration file ${CONFLIST_FILE} was deleted`,
        "restart this node's Weave Net pod to recreate it",
      );
    }
    const found = findOverridingCniConfig(await this.#configs());
    if (found === null) return null;
    return describe(
      `the container runtime uses ${found} from another network plugin instead of ${CONFLIST_FILE}`,
      'if the cluster no longer uses that plugin, remove that file, and delete the pods that were started with it',
    );
  }

  /**
   * Returns the names of Weave Net's CNI files that have been deleted or changed since node setup.
   * The configuration file is only listed if it was deleted, and the node has no other CNI
   * configuration. If it has one, the administrator may be deliberately switching to another
   * network plugin.
   */
  async damagedFiles(): Promise<readonly string[]> {
    if (!existsSync(this.#configuredMarkerPath)) {
      // The `configured` marker file, which node setup creates, is missing. If the CNI
      // configuration still exists, Weave Net was not uninstalled, and another program must have
      // cleaned up /run. Recreate the marker file in that case.
      if (existsSync(this.#conflistPath)) await this.#markConfigured();
      return [];
    }
    const isGone = !existsSync(this.#conflistPath) && !hasOtherCniConfig(await this.#configs());
    return [...this.#plugins.damagedFiles(), ...(isGone ? [CONFLIST_FILE] : [])];
  }

  /** Reinstalls the CNI plugin and configuration files that `damagedFiles` lists. */
  async restoreFiles(): Promise<void> {
    await this.installPlugin();
    if ((await this.damagedFiles()).length > 0) await this.writeConflist();
  }

  async #markConfigured(): Promise<void> {
    await mkdir(this.#options.runDirectory, { recursive: true, mode: 0o700 });
    await writeFile(this.#configuredMarkerPath, '');
  }

  /**
   * Returns the name of an invalid CNI configuration file that sorts before Weave Net's file, or
   * null if there is none.
   */
  async invalidConfig(): Promise<string | null> {
    return findInvalidCniConfig(await this.#configs());
  }

  async #configs(): Promise<readonly CniConfigFile[]> {
    const read = async (name: string): Promise<CniConfigFile> => ({
      name,
      text: await readFile(join(this.#configDirectory, name), 'utf8').catch(() => ''),
    });
    const names = existsSync(this.#configDirectory) ? await readdir(this.#configDirectory) : [];
    return await Promise.all(names.map(read));
  }

  hasPods(): boolean {
    const lines = readFileSync('/proc/thread-self/net/dev', 'utf8').split('\n');
    return lines.some((line) => line.trimStart().startsWith(WORKLOAD_VETH_NAME_PREFIX));
  }

  /** Returns the version whose router has last stored its state on this node, or null for none. */
  storedStateVersion(): 2 | 3 | null {
    const { dbPrefix } = this.#options;
    if (existsSync(dbPrefix + StateFileName.router)) return 3;
    return LEGACY_DATABASE_FILES.some((suffix) => existsSync(dbPrefix + suffix)) ? 2 : null;
  }

  /**
   * Deletes the router's state files, including those of Weave Net 2. It keeps the directory of
   * pending CNI requests. It also keeps the lock file, because a router that is exiting may still
   * hold the lock.
   *
   * The node's cluster registration is deleted last. If the cleanup is interrupted, the next start
   * then finds the old registration and repeats the cleanup.
   */
  async deleteState(): Promise<void> {
    const kept = [StateFileName.lock, StateFileName.cluster];
    const prefix = basename(this.#options.dbPrefix);
    await this.#removeState([SPOOL_DIRECTORY, ...kept.map((name) => prefix + name)]);
    await rm(this.#options.dbPrefix + StateFileName.cluster, { force: true });
  }

  /** Removes all addresses from the bridge, except its IPv6 link-local address. */
  clearBridge(): void {
    withRouteNetlink((netlink) => {
      const bridge = netlink.links().find(({ name }) => name === DEFAULT_BRIDGE_NAME)?.index;
      const isAutoconfigured = (cidr: Cidr): boolean => isIpv6(cidr.address) && isLinkLocal(cidr);
      const next = () =>
        netlink
          .addresses()
          .find((cidr) => cidr.interfaceIndex === bridge && !isAutoconfigured(cidr));
      // List the addresses again after each deletion, because deleting a primary address also
      // deletes its secondaries.
      for (let cidr = next(); cidr !== undefined; cidr = next()) {
        netlink.deleteAddress(cidr.interfaceIndex, cidr);
      }
    });
  }

  /** Deletes the bridge and all `vethwe*` interfaces, including the TAP and VXLAN devices. */
  removeInterfaces(): void {
    withRouteNetlink((netlink) => {
      const next = () =>
        netlink
          .links()
          .find(
            ({ name }) =>
              name === DEFAULT_BRIDGE_NAME || name.startsWith(WEAVE_INTERFACE_NAME_PREFIX),
          );
      for (let link = next(); link !== undefined; link = next()) netlink.deleteLink(link.index);
    });
  }

  /**
   * Uninstalls Weave Net from the node. The configuration is removed first, so that no pod starts
   * without the plugin.
   * @throws {WeaveError} `uninstall-incomplete` if firewall rules of pods remain. The plugins are
   *   then kept for the next attempt.
   */
  async remove(): Promise<void> {
    const configuration = createCniConfigRemover(this.#configDirectory);
    // The marker outlives the configuration, so that a second attempt also detaches the pods.
    if (configuration.find().length > 0) await this.#markConfigured();
    configuration.remove();
    // Detach the pods only if Weave Net was the node's primary network. Otherwise their firewall
    // rules belong to another network plugin and must be kept.
    if (existsSync(this.#configuredMarkerPath)) {
      await detachAllPods(this.#hostRunner, this.#plugins.path);
    }
    await rm(this.#configuredMarkerPath, { force: true });
    this.#plugins.remove();
    await this.#removeState([]);
  }

  /** Deletes the router's files from the state directory, except those named in `kept`. */
  async #removeState(kept: readonly string[]): Promise<void> {
    const { dbPrefix } = this.#options;
    const directory = dirname(dbPrefix);
    const entries = existsSync(directory) ? await readdir(directory) : [];
    for (const entry of entries) {
      const isWeaveFile = entry === SPOOL_DIRECTORY || entry.startsWith(basename(dbPrefix));
      if (!isWeaveFile || kept.includes(entry)) continue;
      await rm(join(directory, entry), { recursive: true, force: true });
    }
  }
}
