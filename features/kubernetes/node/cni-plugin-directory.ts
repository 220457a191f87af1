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
import { existsSync, statSync } from 'node:fs';
import { mkdir, open, readdir, readFile, readlink, rename, rm, symlink } from 'node:fs/promises';
import { basename, dirname, join, resolve } from 'node:path';
import { createCniPluginRemover } from '../../../host/removable-resources.ts';
import {
  BUNDLED_LIBC_DIRECTORY,
  CNI_PLUGIN_FILE_PREFIX,
  CNI_PLUGIN_NAMES,
  CNI_REFERENCE_PLUGIN_FILE_PREFIX,
} from '../../../lib/api/host-resource-names.ts';
import { errorText, WeaveError } from '../../../lib/core/errors.ts';
import { replaceFile } from '../../../lib/core/io/replace-file.ts';
import type { CniDirectories } from './cni-directories.ts';
import type { HostCommandRunner } from './host-command-runner.ts';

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

/**
 * The directory on the host into which the image's glibc libraries are copied. The path is fixed,
 * even if the container runtime loads CNI plugins from a different directory.
 */
const HOST_LIBRARY_DIRECTORY = join('/opt/cni/bin', BUNDLED_LIBC_DIRECTORY);
const LOADER = 'ld.so';

/**
 * The loader and library paths in this Debian-based image, per architecture.
 * Source: System V ABI; Debian, "Multiarch".
 */
const SOURCES = [
  { loader: '/lib64/ld-linux-x86-64.so.2', folder: '/lib/x86_64-linux-gnu/' },
  { loader: '/lib/ld-linux-aarch64.so.1', folder: '/lib/aarch64-linux-gnu/' },
] as const;
const LIBRARIES = [
  'libatomic.so.1',
  'libc.so.6',
  'libdl.so.2',
  'libm.so.6',
  'libpthread.so.0',
  'libgcc_s.so.1',
  'libstdc++.so.6',
];
/**
 * Files that would make the copied loader use the host's libraries, which may belong to an
 * incompatible glibc. Source: ld.so(8).
 */
const HOST_LOADER_FILES = ['/etc/ld.so.cache', '/etc/ld.so.preload'];

/** The copy buffer size. The Node binary is larger than the memory that the pod can spare. */
const CHUNK_BYTES = 1024 * 1024;

export class CniPluginDirectory {
  readonly path: string;
  readonly #pathOnHost: string;
  readonly #cniBinDirectory: string;
  readonly #pluginPath: string;
  readonly #hostRunner: HostCommandRunner;
  /** The file name of the Node binary that the installed plugin needs, or null if there is none. */
  #nodeBinaryName: string | null = null;
  /** The name or path of each installed file, and its `#stamp` when its content was verified. */
  #stamps: readonly (readonly [string, string])[] = [];

  /**
   * Creates an installer. Paths are as seen from this container, except `pluginDirectoryOnHost`.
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
  async install(withReference: boolean): Promise<void> {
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
    for (const name of await readdir(this.path)) {
      if (name.startsWith(CNI_PLUGIN_FILE_PREFIX) && name !== fileName && name !== nodeFile)
        await rm(join(this.path, name), { force: true });
    }
    if (withReference) await this.#installReferencePlugins();
    const libraries = nodeFile?.endsWith(BUNDLED_LIBC_SUFFIX) ? [LOADER, ...LIBRARIES] : [];
    this.#stamps = [
      ...CNI_PLUGIN_NAMES,
      ...(await readdir(this.path)).filter(
        (name) => name === nodeFile || name.startsWith(CNI_REFERENCE_PLUGIN_FILE_PREFIX),
      ),
      ...libraries.map((name) => join(this.#cniBinDirectory, BUNDLED_LIBC_DIRECTORY, name)),
    ].map((name) => [name, this.#stamp(name)]);
  }

  /** Returns the names of the files that have been deleted or changed since `install`. */
  damagedFiles(): readonly string[] {
    return this.#stamps.flatMap(([name, stamp]) => (this.#stamp(name) === stamp ? [] : name));
  }

  /** Summarises a file's metadata. Node is too large to be hashed at every periodic check. */
  #stamp(name: string): string {
    const file = statSync(resolve(this.path, name), { throwIfNoEntry: false });
    return `${file?.size} ${file?.mode} ${file?.mtimeMs}`;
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
    if (current === name && isExecutable(path) && (await readFile(path, 'utf8')) === script)
      return name;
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
    if (this.#nodeBinaryName !== null && this.damagedFiles().length === 0)
      return this.#nodeBinaryName;
    // Test the binary by running it without arguments. With empty stdin, Node exits with status 0.
    const testNode = (path: string) => this.#testRun(() => this.#hostRunner.runFile(path, {}));
    const runError = await testNode(process.execPath);
    if (runError === null) {
      await installBinary(process.execPath, join(this.path, NODE_FILE));
      return NODE_FILE;
    }
    // The binary does not run with the host's libraries, so switch to the glibc from this image.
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
    return this.#hostRunner.canRun ? await run().then(() => null, errorText) : null;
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

  remove(): void {
    for (const folder of [this.path, this.#cniBinDirectory])
      createCniPluginRemover(folder).remove();
  }
}

/**
 * Installs the bundled glibc on the host, and a copy of this process's Node binary that uses it.
 * Returns false if the image has no glibc.
 *
 * This lets Node, and so the CNI plugin, run on hosts that lack a recent glibc or libstdc++, such
 * as Talos, Alpine and k3d nodes. The image's libraries are copied under `/opt/cni/bin`, because
 * every host allows files in that directory to be executed. Two embedded paths are then patched:
 * the ELF interpreter path in the Node binary, and the library search path in the copied dynamic
 * loader. The new paths must not be longer than the old ones.
 * @param target The path of the copy.
 * @param cniBinDirectory The host's `/opt/cni/bin`, as mounted in this container.
 */
async function installNodeWithBundledLibc(
  target: string,
  cniBinDirectory: string,
): Promise<boolean> {
  const source = SOURCES.find(
    ({ loader, folder }) => existsSync(loader) && existsSync(join(folder, 'libc.so.6')),
  );
  if (source === undefined) return false;
  const { loader, folder } = source;
  const directory = join(cniBinDirectory, BUNDLED_LIBC_DIRECTORY);
  await mkdir(directory, { recursive: true, mode: 0o755 });
  // The loader is about 200 kB long, so the patch sees all of it.
  await installBinary(loader, join(directory, LOADER), (start) => patchSearchPath(start, folder));
  for (const name of LIBRARIES) await installBinary(join(folder, name), join(directory, name));
  await installBinary(process.execPath, target, (start) => {
    // The interpreter path follows the program headers. Source: elf(5).
    const at = start.indexOf(`${loader}\0`);
    const path = join(HOST_LIBRARY_DIRECTORY, LOADER).padEnd(loader.length, '\0');
    if (at >= 0) start.write(path, at, 'latin1');
  });
  return true;
}

/**
 * Patches a copy of the dynamic loader so that it finds libraries in HOST_LIBRARY_DIRECTORY. Each
 * occurrence of the path `folder` in the binary is overwritten, except where it is preceded by
 * `/usr`. The paths in HOST_LOADER_FILES are replaced with empty strings.
 */
function patchSearchPath(loader: Buffer, folder: string): void {
  const text = `${HOST_LIBRARY_DIRECTORY}/`.padEnd(folder.length, '/');
  for (let at = loader.indexOf(folder); at >= 0; at = loader.indexOf(folder, at + 1)) {
    if (loader.toString('latin1', at - 4, at) !== '/usr') loader.write(text, at, 'latin1');
  }
  for (const file of HOST_LOADER_FILES) {
    const path = `${file}\0`;
    for (let at = loader.indexOf(path); at >= 0; at = loader.indexOf(path, at + 1)) loader[at] = 0;
  }
}

/**
 * Makes `target` an executable copy of `source`, unless it already has the same content.
 * @param patch Modifies the first mebibyte of the copy in place.
 */
export async function installBinary(
  source: string,
  target: string,
  patch?: (start: Buffer) => void,
): Promise<void> {
  const buffer = Buffer.allocUnsafe(CHUNK_BYTES);
  const readSource = () => readChunks(source, buffer, patch);
  const installed = await hashChunks(readChunks(target, buffer)).catch(() => null);
  if (isExecutable(target) && installed === (await hashChunks(readSource()))) return;
  await replaceFile(target, readSource(), 0o755);
}

const isExecutable = (path: string): boolean =>
  existsSync(path) && (statSync(path).mode & 0o100) !== 0;

/** Yields a file's content. Each chunk overwrites the previous one in `buffer`. */
async function* readChunks(path: string, buffer: Buffer, patch?: (start: Buffer) => void) {
  await using file = await open(path, 'r');
  for (let isFirst = true; ; isFirst = false) {
    const chunk = buffer.subarray(0, (await file.read(buffer)).bytesRead);
    if (chunk.length === 0) return;
    if (isFirst) patch?.(chunk);
    yield chunk;
  }
}

async function hashChunks(chunks: AsyncIterable<Buffer>): Promise<string> {
  const hash = createHash('sha256');
  for await (const chunk of chunks) hash.update(chunk);
  return hash.digest('hex');
}
