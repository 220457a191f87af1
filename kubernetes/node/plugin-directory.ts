/**
 * Installs binaries in the container runtime's CNI plugin directory: the Weave Net plugin, and the
 * reference plugins that it depends on.
 */
import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, readdir, readFile, readlink, rename, rm, symlink } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import {
  CNI_PLUGIN_FILE_PREFIX,
  CNI_PLUGIN_NAMES,
  CNI_REFERENCE_PLUGIN_FILE_PREFIX,
} from '../../api/cni-conflist.js';
import { errorText, WeaveError } from '../../core/errors.js';
import { replaceFile } from '../../core/io/replace-file.js';
import { createCniPluginRemover } from '../../host/leftovers.js';
import { patchBinaryForBundledLibc } from './bundled-libc.js';
import type { HostCommandRunner } from './host-commands.js';

const DIGEST_CHARS = 16;
/** The file name suffix of a plugin binary that has been patched to use the bundled glibc. */
const BUNDLED_LIBC_SUFFIX = '-libc';

export class CniPluginDirectory {
  readonly path: string;
  readonly #cniBinDirectory: string;
  readonly #pluginPath: string;
  readonly #host: HostCommandRunner;

  /**
   * Creates an installer. All paths are as seen from this container.
   * @param folder The directory in which the runtime looks for plugins.
   * @param cniBinDirectory The host's `/opt/cni/bin`, which is usually the same directory.
   * @param pluginPath The plugin binary in the image. The reference plugins are in `reference/`
   *   next to it.
   */
  constructor(
    folder: string,
    cniBinDirectory: string,
    pluginPath: string,
    host: HostCommandRunner,
  ) {
    this.path = folder;
    this.#cniBinDirectory = cniBinDirectory;
    this.#pluginPath = pluginPath;
    this.#host = host;
  }

  /**
   * Installs the CNI plugin on the host. The binary is copied to a file name that contains its
   * hash, and the plugin's symlinks are then pointed at that file. This leaves running plugin
   * processes undisturbed. The binary is tested first, and is not installed if it cannot run on the
   * host.
   * @param withReference Whether to also install any missing reference CNI plugins, such as
   *   `portmap`.
   * @throws {WeaveError} `plugin-not-executable`
   */
  async install({ withReference } = { withReference: true }): Promise<void> {
    await mkdir(this.path, { recursive: true, mode: 0o755 });
    const fileName = await this.#copy(
      `${CNI_PLUGIN_FILE_PREFIX}${await shortDigest(this.#pluginPath)}`,
    );
    for (const name of CNI_PLUGIN_NAMES) await this.#link(name, fileName);
    // Delete the binaries of all other versions, including Weave Net 2.
    for (const name of await this.#filesWith(CNI_PLUGIN_FILE_PREFIX)) {
      if (name !== fileName) await rm(join(this.path, name), { force: true });
    }
    if (withReference) await this.#installReferencePlugins();
  }

  /** Returns the Weave Net plugin names that are missing from the directory. */
  missing(): readonly string[] {
    return CNI_PLUGIN_NAMES.filter((name) => !existsSync(join(this.path, name)));
  }

  /**
   * Copies the CNI plugin binary to the host, and returns the name of the installed file. If the
   * binary cannot run with the host's libraries, it is patched to use the image's glibc, and
   * `-libc` is appended to its name.
   */
  async #copy(name: string): Promise<string> {
    if (existsSync(join(this.path, name))) return name;
    const content = await readFile(this.#pluginPath);
    const runError = await this.#testRun(this.#pluginPath);
    if (runError === null) {
      await replaceFile(join(this.path, name), content, 0o755);
      return name;
    }
    // The binary does not run with the host's libraries, so switch to the glibc from this image. Do
    // this even if a patched binary is already installed, because the copied libraries may have
    // been deleted.
    const isAdapted = await patchBinaryForBundledLibc(content, this.#cniBinDirectory);
    const path = join(this.path, `${name}${BUNDLED_LIBC_SUFFIX}`);
    if (isAdapted && !existsSync(path)) await replaceFile(path, content, 0o755);
    const bundledError = isAdapted ? await this.#testRun(path) : 'not available';
    if (bundledError === null) return basename(path);
    await rm(path, { force: true });
    throw new WeaveError(
      'plugin-not-executable',
      `the CNI plugin does not run on this node, either with the host's libraries (${runError}) or with the bundled libraries (${bundledError})`,
    );
  }

  /**
   * Checks that a CNI plugin binary can run on the host, by invoking its VERSION command. Returns
   * an error message if it fails. Returns null if it succeeds, or if this container cannot run
   * commands on the host.
   */
  async #testRun(path: string): Promise<string | null> {
    if (!this.#host.canRun) return null;
    try {
      await this.#host.runFile(path, { env: { CNI_COMMAND: 'VERSION' } });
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
    for (const name of existsSync(source) ? await readdir(source) : []) {
      const target = await readlink(join(this.path, name)).catch(() => null);
      const isBundled = target?.startsWith(CNI_REFERENCE_PLUGIN_FILE_PREFIX) ?? false;
      if (!isBundled && existsSync(join(this.path, name))) continue;
      const fileName = `${CNI_REFERENCE_PLUGIN_FILE_PREFIX}${name}`;
      const [path, content] = [join(this.path, fileName), await readFile(join(source, name))];
      const installed = await readFile(path).catch(() => null);
      if (installed?.equals(content) !== true) await replaceFile(path, content, 0o755);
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

/**
 * Returns the first 16 hexadecimal digits of a file's SHA-256 hash. If a `.sha256` file exists next
 * to the file, the hash is read from there instead of being computed.
 */
async function shortDigest(path: string): Promise<string> {
  const listed = await readFile(`${path}.sha256`, 'utf8').catch(() => null);
  const digest =
    listed ??
    createHash('sha256')
      .update(await readFile(path))
      .digest('hex');
  return digest.slice(0, DIGEST_CHARS);
}
