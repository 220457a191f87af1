/**
 * Maps the shared libraries that the binaries require to Debian package dependencies.
 * dpkg-shlibdeps is not used, because it needs the target's libraries to be installed and so cannot
 * be used in cross builds.
 * Source: the "ABI Policy and Guidelines" of libstdc++, and Debian's symbols files.
 */
import type { RequiredSharedLibraries } from './elf-files.ts';

const PACKAGES: readonly (readonly [soname: RegExp, name: string])[] = [
  [/^(lib(c|m|dl|rt|pthread)\.so|ld-linux)/, 'libc6'],
  [/^libstdc\+\+\.so\.6$/, 'libstdc++6'],
  [/^libatomic\.so\.1$/, 'libatomic1'],
  [/^libgcc_s\.so\.1$/, 'libgcc-s1'],
];

/**
 * For each libstdc++ release, the highest GLIBCXX and CXXABI symbol versions that it provides. The
 * releases are listed from oldest to newest.
 */
const LIBSTDCXX_RELEASES = [
  { release: '7', GLIBCXX: '3.4.23', CXXABI: '1.3.11' },
  { release: '9', GLIBCXX: '3.4.26', CXXABI: '1.3.12' },
  { release: '11', GLIBCXX: '3.4.29', CXXABI: '1.3.13' },
  { release: '12', GLIBCXX: '3.4.30', CXXABI: '1.3.13' },
] as const;

const compareVersions = (a: string, b: string): number =>
  a.localeCompare(b, 'en', { numeric: true });

/** Returns the oldest package version that provides a symbol version such as `GLIBC_2.28`. */
function firstRelease(symbolVersion: string): string {
  const [, family, version = ''] = /^([A-Z]+)_([\d.]+)$/.exec(symbolVersion) ?? [];
  if (family === 'GLIBC' || family === 'GCC') return version.replace(/(\.0)+$/, '');
  if (symbolVersion === 'LIBATOMIC_1.0') return '4.8';
  if (family === 'GLIBCXX' || family === 'CXXABI') {
    const found = LIBSTDCXX_RELEASES.find((row) => compareVersions(row[family], version) >= 0);
    if (found !== undefined) return found.release;
  }
  throw new Error(`symbol version ${symbolVersion} is unknown; add it to debian-dependencies.ts`);
}

/**
 * Returns dependencies such as `libc6 (>= 2.28)`.
 * @throws Error for an unknown library or symbol version.
 */
export function listDebianLibraryDependencies(libraries: RequiredSharedLibraries): string[] {
  const releases = new Map<string, string[]>();
  for (const [soname, versions] of libraries) {
    const [, name] = PACKAGES.find(([pattern]) => pattern.test(soname)) ?? [];
    if (name === undefined) {
      throw new Error(`library ${soname} is unknown; add it to debian-dependencies.ts`);
    }
    releases.getOrInsert(name, []).push(...[...versions].map(firstRelease));
  }
  return [...releases]
    .map(([name, all]) => {
      const newest = all.sort(compareVersions).at(-1);
      return newest === undefined ? name : `${name} (>= ${newest})`;
    })
    .sort();
}
