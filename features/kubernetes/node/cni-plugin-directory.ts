/**
 * Installs binaries in the container runtime's CNI plugin directory: the Weave Net plugin, and the
 * reference plugins that it depends on.
 *
 * The plugin is a Node script, but a host may have neither Node nor a shell. The router therefore
 * copies its own Node binary to the host, and names that copy in the script's `#!` line:
 *
 *   weave-net, weave-ipam ──symlink──▶ weave-plugin-HASH ──#!──▶ weave-plugin-node-VERSION
 */
import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, readdir, readFile, readlink, rename, rm, symlink } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import { createCniPluginRemover } from '../../../host/removable-resources.js';
import {
  CNI_PLUGIN_FILE_PREFIX,
  CNI_PLUGIN_NAMES,
  CNI_REFERENCE_PLUGIN_FILE_PREFIX,
} from '../../../lib/api/host-resource-names.js';
import { errorText, WeaveError } from '../../../lib/core/errors.js';
import { replaceFile } from '../../../lib/core/io/replace-file.js';
import { installNodeWithBundledLibc } from './bundled-libc.js';
import type { CniDirectories } from './cni-directories.js';
import type { HostCommandRunner } from './host-command-runner.js';
import { installBinary } from './install-binary.js';

const DIGEST_CHARS = 16;
const NODE_SHEBANG = /^#!.*\bnode$/m;
/**
 * A Node.js flag that lets the uninstaller run the plugin as `/proc/self/fd/3`. Node would
 * otherwise resolve that link to a path that exists only in the uninstaller's container.
 */
const NODE_FLAG = '--preserve-symlinks-main';
const NODE_FILE = `${CNI_PLUGIN_FILE_PREFIX}node-${process.versions.node}`;
/** The file name suffix of a Node binary that has been patched to use the bundled glibc. */
const BUNDLED_LIBC_SUFFIX = '-libc';

export class CniPluginDirectory {
  readonly path: string;
  readonly #pathOnHost: string;
  readonly #cniBinDirectory: string;
  readonly #pluginPath: string;
  readonly #hostRunner: HostCommandRunner;
  /** The file name of the Node binary that the installed plugin needs, or null if there is none. */
  #nodeBinaryName: string | null = null;

  /**
   * Creates an installer. Paths are as seen from this container, except `runtime.pluginsOnHost`.
   * @param runtime The container runtime's CNI directories.
   * @param cniBinDirectory The host's `/opt/cni/bin`, which is usually the same directory.
   * @param pluginPath The plugin script in the image. The reference plugins are in `reference/`
   *   next to it.
   */
  constructor(
    runtime: CniDirectories,
    cniBinDirectory: string,
    pluginPath: string,
    host: HostCommandRunner,
  ) {
    this.path = runtime.pluginDirectory;
    this.#pathOnHost = runtime.pluginDirectoryOnHost;
    this.#cniBinDirectory = cniBinDirectory;
    this.#pluginPath = pluginPath;
    this.#hostRunner = host;
  }

  /**
   * Installs the CNI plugin on the host. The script is copied to a file name that contains its
   * hash, and the plugin's symlinks are then pointed at that file. This leaves running plugin
   * processes undisturbed. The script is tested first, and is not installed if it cannot run on the
   * host.
   * @param withReference Whether to also install any missing reference CNI plugins, such as
   *   `portmap`.
   * @throws {WeaveError} `plugin-not-executable`
   */
  async install({ withReference } = { withReference: true }): Promise<void> {
    await mkdir(this.path, { recursive: true, mode: 0o755 });
    const source = await readFile(this.#pluginPath, 'utf8');
    const nodeFile = NODE_SHEBANG.test(source) ? await this.#copyNodeBinary() : null;
    const fileName = await this.#writeScript(
      nodeFile === null
        ? source
        : source.replace(NODE_SHEBANG, () => `#!${join(this.#pathOnHost, nodeFile)} ${NODE_FLAG}`),
    );
    this.#nodeBinaryName = nodeFile;
    for (const name of CNI_PLUGIN_NAMES) await this.#link(name, fileName);
    // Delete the binaries of all other versions, including Weave Net 2.
    for (const name of await this.#filesWith(CNI_PLUGIN_FILE_PREFIX)) {
      if (name !== fileName && name !== nodeFile) await rm(join(this.path, name), { force: true });
    }
    if (withReference) await this.#installReferencePlugins();
  }

  /** Returns the names of the Weave Net plugin's files that are missing from the directory. */
  missingFiles(): readonly string[] {
    const names = [
      ...CNI_PLUGIN_NAMES,
      ...(this.#nodeBinaryName === null ? [] : [this.#nodeBinaryName]),
    ];
    return names.filter((name) => !existsSync(join(this.path, name)));
  }

  /**
   * Writes the plugin script and runs its VERSION command on the host, unless the same script is
   * already in use. Returns the script's file name.
   */
  async #writeScript(script: string): Promise<string> {
    const digest = createHash('sha256').update(script).digest('hex').slice(0, DIGEST_CHARS);
    const name = `${CNI_PLUGIN_FILE_PREFIX}${digest}`;
    const path = join(this.path, name);
    const current = await readlink(join(this.path, CNI_PLUGIN_NAMES[0])).catch(() => null);
    if (current === name && existsSync(path)) return name;
    await replaceFile(path, script, 0o755);
    const error = await this.#testRun(() =>
      this.#hostRunner.run([join(this.#pathOnHost, name)], { env: { CNI_COMMAND: 'VERSION' } }),
    );
    if (error === null) return name;
    await rm(path, { force: true });
    throw new WeaveError(
      'plugin-not-executable',
      `the CNI plugin does not run from ${this.#pathOnHost} on this node (${error}); if the cni-bin volume has a different host path, set CNI_BIN_DIR to that path`,
    );
  }

  /**
   * Copies this process's Node binary to the host, and returns the name of the installed file. If
   * the binary cannot run with the host's libraries, it is patched to use the image's libraries,
   * and `-libc` is appended to its name.
   */
  async #copyNodeBinary(): Promise<string> {
    if (existsSync(join(this.path, NODE_FILE))) return NODE_FILE;
    // Test the binary by running it without arguments. With empty stdin, Node exits with status 0.
    const testNode = (path: string) => this.#testRun(() => this.#hostRunner.runFile(path, {}));
    const runError = await testNode(process.execPath);
    if (runError === null) {
      await installBinary(process.execPath, join(this.path, NODE_FILE));
      return NODE_FILE;
    }
    // The binary does not run with the host's libraries, so switch to the glibc from this image. Do
    // this even if a patched binary is already installed, because the copied libraries may have
    // been deleted.
    const path = join(this.path, `${NODE_FILE}${BUNDLED_LIBC_SUFFIX}`);
    const isAdapted = await installNodeWithBundledLibc(path, this.#cniBinDirectory);
    const bundledError = isAdapted ? await testNode(path) : 'not available';
    if (bundledError === null) return basename(path);
    await rm(path, { force: true });
    throw new WeaveError(
      'plugin-not-executable',
      `the CNI plugin does not run on this node, either with the host's libraries (${runError}) or with the bundled libraries (${bundledError})`,
    );
  }

  /**
   * Runs a command on the host, and returns an error message if it fails. Returns null if it
   * succeeds, or if this container cannot run commands on the host.
   */
  async #testRun(run: () => Promise<unknown>): Promise<string | null> {
    if (!this.#hostRunner.canRun) return null;
    try {
      await run();
      return null;
    } catch (error) {
      return errorText(error);
    }
  }

  /**
   * Installs the reference CNI plugins that the container runtime and Weave Net's CNI configuration
   * need. Some distributions don't ship these plugins. Plugins that the host already has are not
   * replaced.
   */
  async #installReferencePlugins(): Promise<void> {
    const source = join(dirname(this.#pluginPath), 'reference');
    if (!existsSync(source)) return;
    for (const name of await readdir(source)) {
      const target = await readlink(join(this.path, name)).catch(() => null);
      const isBundled = target?.startsWith(CNI_REFERENCE_PLUGIN_FILE_PREFIX) ?? false;
      if (!isBundled && existsSync(join(this.path, name))) continue;
      const fileName = `${CNI_REFERENCE_PLUGIN_FILE_PREFIX}${name}`;
      await installBinary(join(source, name), join(this.path, fileName));
      await this.#link(name, fileName);
    }
  }

  async #link(name: string, fileName: string): Promise<void> {
    const link = join(this.path, name);
    if ((await readlink(link).catch(() => null)) === fileName) return;
    await rm(`${link}.new`, { force: true });
    await symlink(fileName, `${link}.new`);
    await rename(`${link}.new`, link);
  }

  async #filesWith(prefix: string): Promise<readonly string[]> {
    const names = existsSync(this.path) ? await readdir(this.path) : [];
    return names.filter((name) => name.startsWith(prefix));
  }

  remove(): void {
    for (const folder of [this.path, this.#cniBinDirectory])
      createCniPluginRemover(folder).remove();
  }
}
