/**
 * Manages what node setup changes on the host: the CNI plugins, their configuration and the
 * router's stored state.
 */
import { existsSync, readFileSync } from 'node:fs';
import { mkdir, readdir, readFile, rename, rm, writeFile } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { z } from 'zod';
import {
  buildConflist,
  CONFLIST_FILE,
  LEGACY_CNI_CONFIG_FILE,
  SUSPENDED_CONFLIST_FILE,
} from '../../api/cni-conflist.js';
import { DEFAULT_SOCKET_PATH } from '../../api/defaults.js';
import {
  DEFAULT_BRIDGE_NAME,
  INTERFACE_PREFIX,
  LEGACY_DATABASE_FILES,
  StateFileName,
} from '../../api/host-resources.js';
import { createSpoolDirectory } from '../../api/io/cni-spool.js';
import { WeaveError } from '../../core/errors.js';
import { DurableFile } from '../../core/io/durable-file.js';
import { replaceFile } from '../../core/io/replace-file.js';
import { type Cidr, isIpv6, isLinkLocal } from '../../core/ip.js';
import type { Logger } from '../../core/log.js';
import { createCniConfigCleanup } from '../../host/leftovers.js';
import { RouteNetlink } from '../../sys/netlink/rtnetlink.js';
import type { Environment } from '../options.js';
import { type CniDirectories, findCniDirectories } from './cni-directories.js';
import {
  type CniConfigFile,
  findInvalidCniConfig,
  findOverridingCniConfig,
  getMultusDisabledWarning,
  hasOtherCniConfig,
  usesMultus,
} from './cni-precedence.js';
import { HostCommandRunner } from './host-commands.js';
import { CniPluginDirectory } from './plugin-directory.js';
import type { NodeConfig } from './router-interface.js';
import { detachAllPods } from './runtime-attachments.js';

const DEFAULT_PLUGIN = '/usr/local/lib/weave-net/weave-net';
/** The CNI plugin's spool directory, which is next to the router's state files. */
const SPOOL_DIRECTORY = 'cni';

const bridgeSchema = z.array(z.string());
/**
 * How this node is registered: its peer name, the UID of the cluster record, and the cluster ID
 * (null until it is known).
 */
const listedSchema = z.object({
  peer: z.string(),
  record: z.string(),
  cluster: z.string().nullable(),
});
export type NodeRegistration = z.infer<typeof listedSchema>;

export interface NodeFileManagerOptions {
  /** The directory under which the host's directories are mounted in this container. */
  readonly hostRoot: string;
  readonly runtime: CniDirectories;
  /** The path of the CNI plugin binary in the image. */
  readonly pluginPath: string;
  /** The router's `--db-prefix`. */
  readonly dbPrefix: string;
  /** A host directory that is emptied on reboot. */
  readonly runDirectory: string;
  /** Whether hairpin mode is enabled, which lets a pod reach itself through a Service. */
  readonly hairpin: boolean;
  readonly log: Logger;
}

/** Returns the CNI directories that the manifest mounts. */
const mountedDirectories = (hostRoot: string): CniDirectories => ({
  plugins: join(hostRoot, 'opt/cni/bin'),
  configurations: join(hostRoot, 'etc/cni/net.d'),
});

function withRoutes(work: (netlink: RouteNetlink) => void): void {
  const netlink = new RouteNetlink();
  try {
    work(netlink);
  } finally {
    netlink.close();
  }
}

/** The name prefix of a pod's host-side veth, both in this version and in Weave Net 2. */
const POD_PREFIX = `${INTERFACE_PREFIX}pl`;

/**
 * Reports whether any network interface has a name that starts with `prefix`. With the default
 * prefix, the result shows whether a Weave Net router has run since boot.
 */
function hasInterfaces(prefix = INTERFACE_PREFIX): boolean {
  const lines = readFileSync('/proc/thread-self/net/dev', 'utf8').split('\n');
  return lines.some((line) => line.trimStart().startsWith(prefix));
}

/** Creates a `NodeFileManager` that uses the container runtime's actual CNI directories. */
export async function createNodeFileManager(
  { hostRoot: mounted, procPath, dbPrefix, socketPath, kubernetes }: NodeConfig,
  env: Environment,
  log: Logger,
): Promise<NodeFileManager> {
  // When Weave Net is a secondary network, its pod does not mount the CNI directories. Access them
  // through the host's /proc instead.
  const hostRoot = kubernetes?.isSecond ? join(procPath, '1/root') : mounted;
  return new NodeFileManager({
    hostRoot,
    dbPrefix,
    log,
    hairpin: kubernetes?.hairpin ?? true,
    runtime: await findCniDirectories(mountedDirectories(hostRoot), procPath, log, sleep),
    pluginPath: env['WEAVE_PLUGIN'] || DEFAULT_PLUGIN,
    runDirectory: dirname(socketPath ?? DEFAULT_SOCKET_PATH),
  });
}

export class NodeFileManager {
  readonly #options: NodeFileManagerOptions;
  readonly #host: HostCommandRunner;
  readonly #plugins: CniPluginDirectory;
  readonly #configDirectory: string;
  readonly #listed: DurableFile<NodeRegistration>;
  readonly #bridge: DurableFile<readonly string[]>;

  constructor(options: NodeFileManagerOptions) {
    this.#options = options;
    const { hostRoot, runtime, pluginPath, dbPrefix } = options;
    this.#host = new HostCommandRunner(join(hostRoot, 'proc'));
    const usual = mountedDirectories(hostRoot).plugins;
    this.#plugins = new CniPluginDirectory(runtime.plugins, usual, pluginPath, this.#host);
    this.#configDirectory = runtime.configurations;
    const path = `${dbPrefix}${StateFileName.cluster}`;
    this.#listed = new DurableFile({ path, content: listedSchema }, options);
    const bridge = `${dbPrefix}${StateFileName.bridge}`;
    this.#bridge = new DurableFile({ path: bridge, content: bridgeSchema }, options);
  }

  /**
   * Installs the CNI plugins. This is idempotent.
   * @throws {WeaveError} `plugin-not-executable`
   */
  async installPlugin(): Promise<void> {
    // Create the CNI spool directory now. Pods that an earlier version attached may be deleted
    // before any new pod is added.
    createSpoolDirectory(join(dirname(this.#options.dbPrefix), SPOOL_DIRECTORY));
    await this.#plugins.install();
  }

  /**
   * Installs the CNI plugin if the node uses Multus, whose network attachment definitions refer to
   * it. This is idempotent. Returns a warning if Multus is installed but disabled, or null
   * otherwise.
   */
  async installForMultus(): Promise<string | null> {
    const files = await this.#configs();
    if (!usesMultus(files)) return getMultusDisabledWarning(files);
    createSpoolDirectory(join(dirname(this.#options.dbPrefix), SPOOL_DIRECTORY));
    await this.#plugins.install({ withReference: false });
    return null;
  }

  get #conflistPath(): string {
    return join(this.#configDirectory, CONFLIST_FILE);
  }

  get #suspendedPath(): string {
    return join(this.#configDirectory, SUSPENDED_CONFLIST_FILE);
  }

  /** The path of a marker file that exists from the end of node setup until the next reboot. */
  get #configuredPath(): string {
    return join(this.#options.runDirectory, 'configured');
  }

  /**
   * Renames the previous CNI configuration after a reboot, so that the runtime ignores it until
   * setup is complete. Otherwise the kubelet would start pods before the router is ready, and they
   * would fail. Returns whether the file was renamed.
   */
  async suspendConflist(): Promise<boolean> {
    const hasBooted = existsSync(this.#listed.path) && !existsSync(this.#configuredPath);
    if (!hasBooted || !existsSync(this.#conflistPath)) return false;
    // If Weave Net interfaces exist, the host has not rebooted and pods are still running. The
    // marker file is missing only because /run was cleaned.
    if (hasInterfaces()) return false;
    // Keep Weave Net's CNI configuration if another one exists, such as Podman's. Otherwise, the
    // runtime would fall back to it and attach pods to the wrong network.
    if (hasOtherCniConfig(await this.#configs())) return false;
    await rename(this.#conflistPath, this.#suspendedPath);
    return true;
  }

  /**
   * Checks that Weave Net is not already the node's primary network. Switching it to second-network
   * mode would leave pods without connectivity and policy enforcement.
   * @throws {WeaveError} `is-only-network`
   */
  assertNotPrimaryNetwork(): void {
    if (!existsSync(this.#conflistPath) && !existsSync(this.#suspendedPath)) return;
    throw new WeaveError(
      'is-only-network',
      `cannot run as a second network because Weave Net is already this cluster's primary network (found ${CONFLIST_FILE}); uninstall it first as described in docs/kubernetes.md, or reapply the previous manifests`,
    );
  }

  /**
   * Writes the CNI configuration. An existing file is kept, and a file that `suspendConflist`
   * renamed is restored. Returns whether a new file was written.
   */
  async writeConflist(): Promise<boolean> {
    await rm(join(this.#configDirectory, LEGACY_CNI_CONFIG_FILE), { force: true });
    const isNew = !existsSync(this.#conflistPath) && !existsSync(this.#suspendedPath);
    if (isNew) {
      await mkdir(this.#configDirectory, { recursive: true, mode: 0o755 });
      await replaceFile(this.#conflistPath, Buffer.from(buildConflist(this.#options)), 0o644);
    } else if (!existsSync(this.#conflistPath)) {
      await rename(this.#suspendedPath, this.#conflistPath);
    }
    await rm(this.#suspendedPath, { force: true });
    await this.#markConfigured();
    return isNew;
  }

  /**
   * Returns the reason why new pods would not use Weave Net. Returns null if they would, or if the
   * node is not set up yet.
   */
  async overruled(): Promise<string | null> {
    if (!existsSync(this.#configuredPath)) return null;
    if (!existsSync(this.#conflistPath)) {
      return `${CONFLIST_FILE} was deleted; restart this node's Weave Net pod to recreate it`;
    }
    const found = findOverridingCniConfig(await this.#configs());
    if (found === null) return null;
    return `the container runtime uses ${found} from another network plugin instead of ${CONFLIST_FILE}; remove that file, and delete the pods that were started with it`;
  }

  /**
   * Returns the CNI files that have been deleted since setup. Weave Net's configuration file is not
   * reported if another CNI configuration exists, because the administrator may be switching to
   * another network plugin.
   */
  async missing(): Promise<readonly string[]> {
    if (!existsSync(this.#configuredPath)) {
      // The marker file is missing. If the CNI configuration still exists, /run was cleaned rather
      // than Weave Net being uninstalled, so recreate the marker file.
      if (existsSync(this.#conflistPath)) await this.#markConfigured();
      return [];
    }
    const isGone = !existsSync(this.#conflistPath) && !hasOtherCniConfig(await this.#configs());
    return [...this.#plugins.missing(), ...(isGone ? [CONFLIST_FILE] : [])];
  }

  /** Restores the files that `missing` reports. */
  async restore(): Promise<void> {
    await this.installPlugin();
    if ((await this.missing()).length > 0) await this.writeConflist();
  }

  async #markConfigured(): Promise<void> {
    await mkdir(this.#options.runDirectory, { recursive: true, mode: 0o700 });
    await writeFile(this.#configuredPath, '');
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

  /**
   * Returns this node's stored registration in the cluster record, or null if it was never
   * registered.
   */
  async loadRegistration(): Promise<NodeRegistration | null> {
    return this.#listed.load();
  }

  async saveRegistration(listed: NodeRegistration): Promise<void> {
    await this.#listed.replace(listed);
  }

  async bridgeAddresses(): Promise<readonly string[]> {
    return this.#bridge.load() ?? [];
  }

  async noteBridgeAddresses(addresses: readonly string[]): Promise<void> {
    await this.#bridge.replace(addresses);
  }

  hasPods(): boolean {
    return hasInterfaces(POD_PREFIX);
  }

  /**
   * Reports whether a Weave Net 2 database is waiting to be imported, and no running pod depends on
   * it.
   */
  hasUnusedLegacyDatabase(): boolean {
    const { dbPrefix } = this.#options;
    const hasLegacyDatabase = LEGACY_DATABASE_FILES.some((suffix) => existsSync(dbPrefix + suffix));
    return hasLegacyDatabase && !existsSync(dbPrefix + StateFileName.router) && !this.hasPods();
  }

  /**
   * Deletes the router's stored state, including Weave Net 2's. The CNI spool is kept, and so is
   * the lock file, which an exiting router may still hold. The registration is deleted last, so
   * that an interrupted cleanup is detected and repeated.
   */
  async deleteState(): Promise<void> {
    const kept = [StateFileName.lock, StateFileName.cluster];
    const prefix = basename(this.#options.dbPrefix);
    await this.#removeState([SPOOL_DIRECTORY, ...kept.map((name) => prefix + name)]);
    await rm(this.#listed.path, { force: true });
  }

  /** Removes all addresses from the bridge, except its IPv6 link-local address. */
  clearBridge(): void {
    withRoutes((netlink) => {
      const bridge = netlink.links().find(({ name }) => name === DEFAULT_BRIDGE_NAME)?.index;
      const isAutoconfigured = (one: Cidr): boolean => isIpv6(one.address) && isLinkLocal(one);
      const next = () =>
        netlink.addresses().find((one) => one.device === bridge && !isAutoconfigured(one));
      // List the addresses again after each deletion, because deleting a primary address also
      // deletes its secondaries.
      for (let one = next(); one !== undefined; one = next()) {
        netlink.deleteAddress(one.device, one);
      }
    });
  }

  /** Deletes the bridge and all pod interfaces. */
  removeInterfaces(): void {
    withRoutes((netlink) => {
      const next = () =>
        netlink
          .links()
          .find(({ name }) => name === DEFAULT_BRIDGE_NAME || name.startsWith(INTERFACE_PREFIX));
      for (let link = next(); link !== undefined; link = next()) netlink.deleteLink(link.index);
    });
  }

  /**
   * Uninstalls Weave Net from the node. The configuration is removed first, so that no pod starts
   * without the plugin. Returns an error message for each pod whose firewall rules could not be
   * removed.
   */
  async remove(): Promise<string[]> {
    const configuration = createCniConfigCleanup(this.#configDirectory);
    const isConfigured = existsSync(this.#configuredPath) || configuration.find().length > 0;
    configuration.remove();
    // If Weave Net was only a secondary network, the pods' firewall rules belong to the primary
    // network and must be kept.
    const errors = isConfigured ? await detachAllPods(this.#host, this.#plugins.folder) : [];
    await rm(this.#configuredPath, { force: true });
    this.#plugins.remove();
    await this.#removeState([]);
    return errors;
  }

  /** Deletes the router's files from the state directory, except those named in `kept`. */
  async #removeState(kept: readonly string[]): Promise<void> {
    const { dbPrefix } = this.#options;
    const folder = dirname(dbPrefix);
    const entries = existsSync(folder) ? await readdir(folder) : [];
    for (const entry of entries) {
      const isWeaveFile = entry === SPOOL_DIRECTORY || entry.startsWith(basename(dbPrefix));
      if (!isWeaveFile || kept.includes(entry)) continue;
      await rm(join(folder, entry), { recursive: true, force: true });
    }
  }
}
