/**
 * Lets Node, and therefore the CNI plugin, run on hosts that lack a recent glibc or libstdc++, such
 * as Talos, Alpine and k3d nodes. The image's libraries are copied under `/opt/cni/bin`, because
 * every host allows files in that directory to be executed. Two embedded paths are then patched:
 * the ELF interpreter path in the Node binary, and the library search path in the copied dynamic
 * loader. The new paths must not be longer than the old ones.
 */
import { existsSync } from 'node:fs';
import { mkdir } from 'node:fs/promises';
import { join } from 'node:path';
import { BUNDLED_LIBC_DIRECTORY } from '../../../lib/api/host-resource-names.js';
import { installBinary } from './install-binary.js';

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
 * Installs the bundled glibc on the host, and a copy of this process's Node binary that uses it.
 * Returns false if the image has no glibc.
 * @param target The path of the copy. An existing file is kept.
 * @param cniBinDirectory The host's `/opt/cni/bin`, as mounted in this container.
 */
export async function installNodeWithBundledLibc(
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
  if (existsSync(target)) return true;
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
