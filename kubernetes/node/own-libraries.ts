/**
 * Our CNI plugin needs the GNU C library, which some hosts lack, such as Talos, Alpine and nodes of
 * k3d. They get the library of this image, in `/opt/cni/bin`, where programs may run on any host.
 * The plugin names its loader by a path, and the loader the folder of all others. Both paths are
 * replaced in copies, in which they must not become longer.
 */
import { existsSync } from 'node:fs';
import { mkdir, readFile } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { LIBRARY_FOLDER } from '../../api/cni-conflist.js';
import { replaceFile } from '../../core/io/replace-file.js';

/** As the host knows it, also if its plugins are elsewhere; the container has it elsewhere. */
const ON_HOST = join('/opt/cni/bin', LIBRARY_FOLDER);
const LOADER = 'ld.so';

/** In this image, which is made of Debian. Source: System V ABI; Debian, "Multiarch". */
const SOURCES = [
  { loader: '/lib64/ld-linux-x86-64.so.2', folder: '/lib/x86_64-linux-gnu/' },
  { loader: '/lib/ld-linux-aarch64.so.1', folder: '/lib/aarch64-linux-gnu/' },
] as const;
const LIBRARIES = ['libc.so.6', 'libdl.so.2', 'libm.so.6', 'libpthread.so.0'];

/** A program names its loader near its start. Source: elf(5). */
const MAX_HEADER_BYTES = 4096;

/**
 * @param program is changed in place, since it has a hundred megabytes.
 * @param usual the host's `/opt/cni/bin`, as mounted here.
 * @returns false if it does not need that library, or this image has none.
 */
export async function useOwnLibraries(program: Buffer, usual: string): Promise<boolean> {
  const header = program.subarray(0, MAX_HEADER_BYTES);
  const source = SOURCES.find(({ loader }) => header.includes(`${loader}\0`));
  if (source === undefined || !existsSync(join(source.folder, 'libc.so.6'))) return false;
  const folder = join(usual, LIBRARY_FOLDER);
  await mkdir(folder, { recursive: true, mode: 0o755 });
  const libraries = LIBRARIES.map((name) => join(source.folder, name));
  for (const path of [source.loader, ...libraries]) {
    const isLoader = path === source.loader;
    const content = await readFile(path);
    if (isLoader) redirect(content, source.folder);
    const target = join(folder, isLoader ? LOADER : basename(path));
    const installed = await readFile(target).catch(() => null);
    if (installed?.equals(content) !== true) await replaceFile(target, content, 0o755);
  }
  const text = join(ON_HOST, LOADER).padEnd(source.loader.length, '\0');
  header.write(text, header.indexOf(`${source.loader}\0`), 'latin1');
  return true;
}

/** @param folder where it looks for libraries first. `/usr` with the same path behind it stays. */
function redirect(loader: Buffer, folder: string): void {
  const text = `${ON_HOST}/`.padEnd(folder.length, '/');
  for (let at = loader.indexOf(folder); at >= 0; at = loader.indexOf(folder, at + 1)) {
    if (loader.toString('latin1', at - 4, at) !== '/usr') loader.write(text, at, 'latin1');
  }
}
