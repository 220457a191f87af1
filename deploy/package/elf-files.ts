/**
 * Finds, strips and inspects the ELF files of a package, using binutils.
 * Source: elf(5), readelf(1), strip(1).
 */
import { execFileSync, spawnSync } from 'node:child_process';
import { closeSync, openSync, readdirSync, readSync } from 'node:fs';
import { arch } from 'node:os';
import { join } from 'node:path';
import type { Architecture } from './executables.ts';

const ELF_MAGIC = '\x7fELF';
const E_MACHINE_OFFSET = 18;
const TARGETS: Readonly<Record<Architecture, { machine: number; triplet: string }>> = {
  x64: { machine: 62, triplet: 'x86_64-linux-gnu' },
  arm64: { machine: 183, triplet: 'aarch64-linux-gnu' },
};

/**
 * Matches the path of the optional sodium-native addon, which is ignored when computing package
 * dependencies. The addon needs a newer glibc than Node does, and the router falls back to
 * WebAssembly if the addon fails to load.
 */
const OPTIONAL_ADDON = /\/sodium-native\.node$/;

/** The required symbol versions, such as `GLIBC_2.28`, keyed by the library's soname. */
export type RequiredSharedLibraries = ReadonlyMap<string, ReadonlySet<string>>;

function elfFiles(directory: string): { path: string; machine: number }[] {
  return readdirSync(directory, { recursive: true, withFileTypes: true }).flatMap((entry) => {
    if (!entry.isFile()) return [];
    const path = join(entry.parentPath, entry.name);
    const header = Buffer.alloc(E_MACHINE_OFFSET + 2);
    const file = openSync(path, 'r');
    readSync(file, header);
    closeSync(file);
    const isElf = header.toString('latin1').startsWith(ELF_MAGIC);
    return isElf ? [{ path, machine: header.readUInt16LE(E_MACHINE_OFFSET) }] : [];
  });
}

/**
 * Removes debug information from all ELF files in a directory. Dynamic symbols are kept, so that
 * the router can still call the OpenSSL functions in the Node binary.
 * @throws {Error} If a file is built for another architecture, or if `strip` is missing or fails.
 */
export function stripNativeCode(directory: string, architecture: Architecture): void {
  const { machine, triplet } = TARGETS[architecture];
  const files = elfFiles(directory);
  const foreign = files.find((file) => file.machine !== machine);
  if (foreign !== undefined) {
    throw new Error(
      `${foreign.path} is not built for ${architecture}; exclude it from the package`,
    );
  }
  const strip = architecture === arch() ? 'strip' : `${triplet}-strip`;
  if (spawnSync(strip, ['--version']).error !== undefined) {
    throw new Error(`${strip} is missing; install binutils for ${triplet}`);
  }
  const sections = ['--remove-section=.comment', '--remove-section=.note'];
  execFileSync(strip, ['--strip-unneeded', ...sections, ...files.map(({ path }) => path)]);
}

/**
 * Lists the shared libraries that the ELF files in a directory require. The files may be built for
 * any architecture.
 */
export function listRequiredSharedLibraries(directory: string): RequiredSharedLibraries {
  const needed = new Map<string, Set<string>>();
  for (const { path } of elfFiles(directory)) {
    if (OPTIONAL_ADDON.test(path)) continue;
    const text = execFileSync('readelf', ['--wide', '--dynamic', '--version-info', path], {
      encoding: 'utf8',
      env: { ...process.env, LC_ALL: 'C' },
      maxBuffer: 64 * 1024 ** 2,
    });
    for (const [, soname = ''] of text.matchAll(/\(NEEDED\).*\[(.+)\]/g)) {
      if (!needed.has(soname)) needed.set(soname, new Set());
    }
    for (const [, soname = '', list = ''] of text.matchAll(
      /File: (\S+).*\n((?:.* Name: .*\n)+)/g,
    )) {
      for (const [, version = ''] of list.matchAll(/Name: (\S+)/g))
        needed.get(soname)?.add(version);
    }
  }
  return needed;
}
