/** What a node's set-up changes on the host: CNI plugins, their configuration, stored state. */
import { existsSync, readFileSync } from 'node:fs';
import { mkdir, readdir, readFile, rename, rm, writeFile } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { z } from 'zod';
import {
  CONFLIST_FILE,
  conflist,
  OLD_CONFIG_FILE,
  SUSPENDED_FILE,
} from '../../api/cni-conflist.js';
import { DEFAULT_SOCKET_PATH } from '../../api/defaults.js';
import {
  DEFAULT_BRIDGE_NAME,
  INTERFACE_PREFIX,
  ORIGINAL_DATABASES,
  StateFile,
} from '../../api/host-resources.js';
import { makeSpool } from '../../api/io/cni-spool.js';
import { WeaveError } from '../../core/errors.js';
import { DurableFile } from '../../core/io/durable-file.js';
import { replaceFile } from '../../core/io/replace-file.js';
import { type Cidr, isIpv6, isLinkLocal } from '../../core/ip.js';
import type { Logger } from '../../core/log.js';
import { cniConfiguration } from '../../host/leftovers.js';
import { RouteNetlink } from '../../sys/netlink/rtnetlink.js';
import type { Environment } from '../options.js';
import {
  type ConfigFile,
  hasOtherConfig,
  invalidConfig,
  multusFault,
  overrulingConfig,
  usesMultus,
} from './cni-precedence.js';
import { HostCommands } from './host-commands.js';
import { PluginFolder } from './plugin-folder.js';
import type { NodeConfig } from './router-interface.js';
import { detachAll } from './runtime-attachments.js';
import { findRuntimeFolders, type RuntimeFolders } from './runtime-folders.js';

const DEFAULT_PLUGIN = '/usr/local/lib/weave-net/weave-net';
/** Of the CNI plugin, beside the router's state. */
const SPOOL_FOLDER = 'cni';

const bridgeSchema = z.array(z.string());
/** Under which peer name, in which record of which cluster; null: not known yet. */
const listedSchema = z.object({
  peer: z.string(),
  record: z.string(),
  cluster: z.string().nullable(),
});
export type ListedAs = z.infer<typeof listedSchema>;

export interface HostFilesOptions {
  /** Where directories of the host are mounted. */
  readonly hostRoot: string;
  readonly runtime: RuntimeFolders;
  /** The plugin's executable in the image. */
  readonly pluginPath: string;
  /** The router's `--db-prefix`. */
  readonly dbPrefix: string;
  /** A folder of the host that is empty after it has booted. */
  readonly runFolder: string;
  /** Pods can reach themselves through a service. */
  readonly hairpin: boolean;
  readonly log: Logger;
}

/** As the manifest mounts them. */
const mountedFolders = (hostRoot: string): RuntimeFolders => ({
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

/** Of the host's ends of pods, also with the original. */
const POD_PREFIX = `${INTERFACE_PREFIX}pl`;

/** @param prefix default: of any, which tells whether a router has been here since the boot. */
function hasInterfaces(prefix = INTERFACE_PREFIX): boolean {
  const lines = readFileSync('/proc/thread-self/net/dev', 'utf8').split('\n');
  return lines.some((line) => line.trimStart().startsWith(prefix));
}

/** With the folders of the container runtime. */
export async function findHostFiles(
  { hostRoot: mounted, procPath, dbPrefix, socketPath, kubernetes }: NodeConfig,
  env: Environment,
  log: Logger,
): Promise<HostFiles> {
  // Folders of the other network aren't mounted, and rarely needed: see `installForMultus`.
  const hostRoot = kubernetes?.isSecond ? join(procPath, '1/root') : mounted;
  return new HostFiles({
    hostRoot,
    dbPrefix,
    log,
    hairpin: kubernetes?.hairpin ?? true,
    runtime: await findRuntimeFolders(mountedFolders(hostRoot), procPath, log, sleep),
    pluginPath: env['WEAVE_PLUGIN'] || DEFAULT_PLUGIN,
    runFolder: dirname(socketPath ?? DEFAULT_SOCKET_PATH),
  });
}

export class HostFiles {
  readonly #options: HostFilesOptions;
  readonly #host: HostCommands;
  readonly #plugins: PluginFolder;
  readonly #configFolder: string;
  readonly #listed: DurableFile<ListedAs>;
  readonly #bridge: DurableFile<readonly string[]>;

  constructor(options: HostFilesOptions) {
    this.#options = options;
    const { hostRoot, runtime, pluginPath, dbPrefix } = options;
    this.#host = new HostCommands(join(hostRoot, 'proc'));
    const usual = mountedFolders(hostRoot).plugins;
    this.#plugins = new PluginFolder(runtime.plugins, usual, pluginPath, this.#host);
    this.#configFolder = runtime.configurations;
    const path = `${dbPrefix}${StateFile.cluster}`;
    this.#listed = new DurableFile({ path, content: listedSchema }, options);
    const bridge = `${dbPrefix}${StateFile.bridge}`;
    this.#bridge = new DurableFile({ path: bridge, content: bridgeSchema }, options);
  }

  /** Idempotent. @throws {WeaveError} `plugin-not-executable` */
  async installPlugin(): Promise<void> {
    // Earlier versions have pods without it.
    makeSpool(join(dirname(this.#options.dbPrefix), SPOOL_FOLDER));
    await this.#plugins.install();
  }

  /**
   * For a second network: definitions for Multus name our plugin. Idempotent.
   * @returns why pods get nothing from Multus, which is there; null: they do, or it isn't.
   */
  async installForMultus(): Promise<string | null> {
    const files = await this.#configs();
    if (!usesMultus(files)) return multusFault(files);
    makeSpool(join(dirname(this.#options.dbPrefix), SPOOL_FOLDER));
    await this.#plugins.install({ withReference: false });
    return null;
  }

  get #conflistPath(): string {
    return join(this.#configFolder, CONFLIST_FILE);
  }

  get #suspendedPath(): string {
    return join(this.#configFolder, SUSPENDED_FILE);
  }

  /** Exists from the set-up of the node until the host goes down. */
  get #configuredPath(): string {
    return join(this.#options.runFolder, 'configured');
  }

  /**
   * After a boot, takes the configuration of the last run away from the runtime until the node is
   * set up. Otherwise the kubelet would start pods before the router can give them a network; each
   * would fail and be tried again.
   * @returns whether it did.
   */
  async suspendConflist(): Promise<boolean> {
    const hasBooted = existsSync(this.#listed.path) && !existsSync(this.#configuredPath);
    if (!hasBooted || !existsSync(this.#conflistPath)) return false;
    // Somebody has only emptied the folder: there are pods, and their addresses are in use.
    if (hasInterfaces()) return false;
    // The runtime would take the next one, e.g. that of Podman, and pods would get its network.
    if (hasOtherConfig(await this.#configs())) return false;
    await rename(this.#conflistPath, this.#suspendedPath);
    return true;
  }

  /**
   * Pods would lose their network, and nobody would enforce its policies any more.
   * @throws {WeaveError} `is-only-network`
   */
  expectOtherNetwork(): void {
    if (!existsSync(this.#conflistPath) && !existsSync(this.#suspendedPath)) return;
    throw new WeaveError(
      'is-only-network',
      `Weave Net is the network of this cluster already, as ${CONFLIST_FILE} shows, and can't be the ` +
        'second one, too: remove it first as docs/kubernetes.md says, or apply its former manifests',
    );
  }

  /** Keeps an existing file. @returns whether a file was written. */
  async writeConflist(): Promise<boolean> {
    await rm(join(this.#configFolder, OLD_CONFIG_FILE), { force: true });
    const isNew = !existsSync(this.#conflistPath) && !existsSync(this.#suspendedPath);
    if (isNew) {
      await mkdir(this.#configFolder, { recursive: true, mode: 0o755 });
      await replaceFile(this.#conflistPath, Buffer.from(conflist(this.#options)), 0o644);
    } else if (!existsSync(this.#conflistPath)) {
      await rename(this.#suspendedPath, this.#conflistPath);
    }
    await rm(this.#suspendedPath, { force: true });
    await this.#markConfigured();
    return isNew;
  }

  /** @returns why new pods do not get our network; null: they do, or the node is not set up yet. */
  async overruled(): Promise<string | null> {
    if (!existsSync(this.#configuredPath)) return null;
    if (!existsSync(this.#conflistPath)) {
      return `${CONFLIST_FILE} was deleted; a restart of this node's pod of Weave Net writes it again`;
    }
    const found = overrulingConfig(await this.#configs());
    if (found === null) return null;
    return (
      `the container runtime uses ${found}, which another network plugin left in the folder of ` +
      `${CONFLIST_FILE}; remove it, and delete the pods that were started meanwhile`
    );
  }

  /**
   * What new pods need and somebody has deleted since the set-up. The configuration does not count
   * if there are others: then it was perhaps deleted on purpose, for another network.
   */
  async missing(): Promise<readonly string[]> {
    if (!existsSync(this.#configuredPath)) {
      // Whoever removes Weave Net begins with the configuration; others have only cleaned /run.
      if (existsSync(this.#conflistPath)) await this.#markConfigured();
      return [];
    }
    const isGone = !existsSync(this.#conflistPath) && !hasOtherConfig(await this.#configs());
    return [...this.#plugins.missing(), ...(isGone ? [CONFLIST_FILE] : [])];
  }

  /** Puts back what is missing. */
  async restore(): Promise<void> {
    await this.installPlugin();
    if ((await this.missing()).length > 0) await this.writeConflist();
  }

  async #markConfigured(): Promise<void> {
    await mkdir(this.#options.runFolder, { recursive: true, mode: 0o700 });
    await writeFile(this.#configuredPath, '');
  }

  /** @returns the name of an invalid file that comes before ours; null: there is none. */
  async invalidConfig(): Promise<string | null> {
    return invalidConfig(await this.#configs());
  }

  async #configs(): Promise<readonly ConfigFile[]> {
    const read = async (name: string): Promise<ConfigFile> => ({
      name,
      text: await readFile(join(this.#configFolder, name), 'utf8').catch(() => ''),
    });
    const names = existsSync(this.#configFolder) ? await readdir(this.#configFolder) : [];
    return await Promise.all(names.map(read));
  }

  /** @returns how the cluster recorded this node; null: it never did. */
  async listed(): Promise<ListedAs | null> {
    return this.#listed.load();
  }

  async noteListed(listed: ListedAs): Promise<void> {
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

  /** Whether there is a database of the original that would be imported, and no pod needs it. */
  hasUnusedOriginal(): boolean {
    const { dbPrefix } = this.#options;
    const hasOriginal = ORIGINAL_DATABASES.some((suffix) => existsSync(dbPrefix + suffix));
    return hasOriginal && !existsSync(dbPrefix + StateFile.router) && !this.hasPods();
  }

  /**
   * Deletes all that a router has stored, also the original's, but not
   * requests of the plugin that wait for one, nor the lock, which one that is ending may have. How
   * the cluster recorded this node comes last: it tells that the rest is invalid.
   */
  async forgetState(): Promise<void> {
    const kept = [StateFile.lock, StateFile.cluster];
    const prefix = basename(this.#options.dbPrefix);
    await this.#removeState([SPOOL_FOLDER, ...kept.map((name) => prefix + name)]);
    await rm(this.#listed.path, { force: true });
  }

  /** Takes the addresses off the bridge, if there is one. The kernel's own IPv6 address stays. */
  clearBridge(): void {
    withRoutes((netlink) => {
      const bridge = netlink.links().find(({ name }) => name === DEFAULT_BRIDGE_NAME)?.index;
      const isKernels = (one: Cidr): boolean => isIpv6(one.address) && isLinkLocal(one);
      const next = () =>
        netlink.addresses().find((one) => one.device === bridge && !isKernels(one));
      // One by one, since others may go with the first.
      for (let one = next(); one !== undefined; one = next()) {
        netlink.deleteAddress(one.device, one);
      }
    });
  }

  /** Removes the bridge, and the interfaces of pods. */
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
   * Removes the configuration first, so that no pod starts without the plugin.
   * @returns a sentence for each pod whose rules may have stayed.
   */
  async remove(): Promise<string[]> {
    const configuration = cniConfiguration(this.#configFolder);
    const isConfigured = existsSync(this.#configuredPath) || configuration.find().length > 0;
    configuration.remove();
    // Rules of a network beside ours are not for us to remove.
    const faults = isConfigured ? await detachAll(this.#host, this.#plugins.folder) : [];
    await rm(this.#configuredPath, { force: true });
    this.#plugins.remove();
    await this.#removeState([]);
    return faults;
  }

  /** @param kept names of entries. */
  async #removeState(kept: readonly string[]): Promise<void> {
    const { dbPrefix } = this.#options;
    const folder = dirname(dbPrefix);
    const entries = existsSync(folder) ? await readdir(folder) : [];
    for (const entry of entries) {
      const isOurs = entry === SPOOL_FOLDER || entry.startsWith(basename(dbPrefix));
      if (!isOurs || kept.includes(entry)) continue;
      await rm(join(folder, entry), { recursive: true, force: true });
    }
  }
}
