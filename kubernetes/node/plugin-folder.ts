/**
 * The CNI plugins in the folder where the container runtime looks for them: ours, and those that
 * others maintain and every network needs.
 */
import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, readdir, readFile, readlink, rename, rm, symlink } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import { PLUGIN_FILE_PREFIX, PLUGIN_NAMES, REFERENCE_PREFIX } from '../../api/cni-conflist.js';
import { errorText, WeaveError } from '../../core/errors.js';
import { replaceFile } from '../../core/io/replace-file.js';
import { cniPlugins } from '../../host/leftovers.js';
import type { HostCommands } from './host-commands.js';
import { useOwnLibraries } from './own-libraries.js';

const DIGEST_CHARS = 16;
/** Ends the name of a plugin that uses libraries of ours. */
const OWN_LIBRARIES = '-libc';

export class PluginFolder {
  readonly folder: string;
  readonly #usual: string;
  readonly #pluginPath: string;
  readonly #host: HostCommands;

  /**
   * @param folder where the runtime of the host looks for plugins, as mounted here.
   * @param usual the host's `/opt/cni/bin`, as mounted here. Mostly the same.
   * @param pluginPath our plugin in the image. The folder `reference` beside it has the others.
   */
  constructor(folder: string, usual: string, pluginPath: string, host: HostCommands) {
    this.folder = folder;
    this.#usual = usual;
    this.#pluginPath = pluginPath;
    this.#host = host;
  }

  /**
   * Copies the plugin unless the host has the same one, whose name contains its digest, and links
   * the plugins' names to it. Plugins that are running continue with the old file. One that cannot
   * run there is not installed: no pod would start.
   * @param withReference also those that every network needs, if the host lacks them.
   * @throws {WeaveError} `plugin-not-executable`
   */
  async install({ withReference } = { withReference: true }): Promise<void> {
    await mkdir(this.folder, { recursive: true, mode: 0o755 });
    const fileName = await this.#copy(`${PLUGIN_FILE_PREFIX}${await digestOf(this.#pluginPath)}`);
    for (const name of PLUGIN_NAMES) await this.#link(name, fileName);
    // Also those of earlier versions and of the original.
    for (const name of await this.#filesWith(PLUGIN_FILE_PREFIX)) {
      if (name !== fileName) await rm(join(this.folder, name), { force: true });
    }
    if (withReference) await this.#installReferencePlugins();
  }

  /** @returns names of our plugins that a runtime would not find. */
  missing(): readonly string[] {
    return PLUGIN_NAMES.filter((name) => !existsSync(join(this.folder, name)));
  }

  /** @returns the name of the file, which tells whether it uses libraries of ours. */
  async #copy(name: string): Promise<string> {
    if (existsSync(join(this.folder, name))) return name;
    const content = await readFile(this.#pluginPath);
    const fault = await this.#faultOf(this.#pluginPath);
    if (fault === null) {
      await replaceFile(join(this.folder, name), content, 0o755);
      return name;
    }
    // Also if the host has it already: somebody may have deleted the libraries.
    const isAdapted = await useOwnLibraries(content, this.#usual);
    const path = join(this.folder, `${name}${OWN_LIBRARIES}`);
    if (isAdapted && !existsSync(path)) await replaceFile(path, content, 0o755);
    const rest = isAdapted ? await this.#faultOf(path) : 'there are none';
    if (rest === null) return basename(path);
    await rm(path, { force: true });
    throw new WeaveError(
      'plugin-not-executable',
      `the CNI plugin does not run on this node (${fault}), nor with libraries of its own (${rest})`,
    );
  }

  /** @returns why the host can not run a plugin; null: it can, or nobody can tell. */
  async #faultOf(path: string): Promise<string | null> {
    if (!this.#host.canRun) return null;
    try {
      await this.#host.runFile(path, { env: { CNI_COMMAND: 'VERSION' } });
      return null;
    } catch (error) {
      return errorText(error);
    }
  }

  /**
   * The container runtime and our configuration need plugins that others maintain, and some
   * distributions leave them to whoever brings the network. Those of the host come first.
   */
  async #installReferencePlugins(): Promise<void> {
    const source = join(dirname(this.#pluginPath), 'reference');
    for (const name of existsSync(source) ? await readdir(source) : []) {
      const target = await readlink(join(this.folder, name)).catch(() => null);
      const isOurs = target?.startsWith(REFERENCE_PREFIX) ?? false;
      if (!isOurs && existsSync(join(this.folder, name))) continue;
      const fileName = `${REFERENCE_PREFIX}${name}`;
      const [path, content] = [join(this.folder, fileName), await readFile(join(source, name))];
      const installed = await readFile(path).catch(() => null);
      if (installed?.equals(content) !== true) await replaceFile(path, content, 0o755);
      await this.#link(name, fileName);
    }
  }

  async #link(name: string, fileName: string): Promise<void> {
    const link = join(this.folder, name);
    if ((await readlink(link).catch(() => null)) === fileName) return;
    await rm(`${link}.new`, { force: true });
    await symlink(fileName, `${link}.new`);
    await rename(`${link}.new`, link);
  }

  async #filesWith(prefix: string): Promise<readonly string[]> {
    const names = existsSync(this.folder) ? await readdir(this.folder) : [];
    return names.filter((name) => name.startsWith(prefix));
  }

  remove(): void {
    for (const folder of [this.folder, this.#usual]) cniPlugins(folder).remove();
  }
}

/** @returns the start of its SHA-256: from the file beside it that the image has, or computed. */
async function digestOf(path: string): Promise<string> {
  const listed = await readFile(`${path}.sha256`, 'utf8').catch(() => null);
  const digest =
    listed ??
    createHash('sha256')
      .update(await readFile(path))
      .digest('hex');
  return digest.slice(0, DIGEST_CHARS);
}
