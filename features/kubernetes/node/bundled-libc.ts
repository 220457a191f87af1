/**
 * Lets Node, and therefore the CNI plugin, run on hosts that lack a recent glibc or libstdc++, such
 * as Talos, Alpine and k3d nodes. The image's libraries are copied under `/opt/cni/bin`, because
 * every host allows files in that directory to be executed. Two embedded paths are then patched:
 * the ELF interpreter path in the Node binary, and the library search path in the copied dynamic
 * loader. The new paths must not be longer than the old ones.
 */
import { existsSync } from 'node:fs';
import { mkdir, readFile } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { BUNDLED_LIBC_DIRECTORY } from '../../../lib/api/cni-conflist.js';
import { replaceFile } from '../../../lib/core/io/replace-file.js';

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

/**
 * The number of bytes at the start of an ELF binary that are searched for the interpreter path.
 * Source: elf(5).
 */
const MAX_HEADER_BYTES = 4096;

/**
 * Installs the bundled glibc on the host and patches a binary to use it. Returns false if the
 * binary is not linked against glibc, or if the image has no glibc.
 * @param program The binary's contents. It is patched in place to avoid copying 100 MB.
 * @param cniBinDirectory The host's `/opt/cni/bin`, as mounted in this container.
 */
export async function patchBinaryForBundledLibc(
  program: Buffer,
  cniBinDirectory: string,
): Promise<boolean> {
  const header = program.subarray(0, MAX_HEADER_BYTES);
  const source = SOURCES.find(({ loader }) => header.includes(`${loader}\0`));
  if (source === undefined || !existsSync(join(source.folder, 'libc.so.6'))) return false;
  const folder = join(cniBinDirectory, BUNDLED_LIBC_DIRECTORY);
  await mkdir(folder, { recursive: true, mode: 0o755 });
  const libraries = LIBRARIES.map((name) => join(source.folder, name));
  for (const path of [source.loader, ...libraries]) {
    const isLoader = path === source.loader;
    const content = await readFile(path);
    if (isLoader) patchSearchPath(content, source.folder);
    const target = join(folder, isLoader ? LOADER : basename(path));
    const installed = await readFile(target).catch(() => null);
    if (installed?.equals(content) !== true) await replaceFile(target, content, 0o755);
  }
  const text = join(HOST_LIBRARY_DIRECTORY, LOADER).padEnd(source.loader.length, '\0');
  header.write(text, header.indexOf(`${source.loader}\0`), 'latin1');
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
