/** Compiles short-lived programs into standalone executables with Bun. */
import { execFileSync } from 'node:child_process';
import { arch } from 'node:os';
import { join } from 'node:path';
import { type Architecture, BUN_PACKAGES, PROGRAMS_COMPILED_WITH_BUN } from './executables.js';
import { fetchPackage } from './npm-package.js';

const TARGETS: Readonly<Record<Architecture, string>> = {
  x64: 'bun-linux-x64-baseline',
  arm64: 'bun-linux-arm64',
};

/**
 * Builds `NAME-linux-ARCHITECTURE` in `out` for each program and architecture, and returns the
 * paths.
 * @param cache The download cache directory.
 */
export function buildBunPrograms(
  dist: string,
  out: string,
  cache: string,
  architectures: readonly Architecture[],
): string[] {
  const fetchBun = (architecture: Architecture): string =>
    join(fetchPackage(BUN_PACKAGES[architecture], cache), 'bin/bun');
  const bun = fetchBun(arch() === 'arm64' ? 'arm64' : 'x64');
  const built: string[] = [];
  for (const { name, entry } of PROGRAMS_COMPILED_WITH_BUN) {
    for (const architecture of architectures) {
      const file = join(out, `${name}-linux-${architecture}`);
      // Disable autoloading of .env and bunfig.toml, so that files in the working directory cannot
      // change the program's behaviour.
      const noAutoload = ['--no-compile-autoload-dotenv', '--no-compile-autoload-bunfig'];
      const runtime = ['--compile-executable-path', fetchBun(architecture)];
      const target = ['--compile', `--target=${TARGETS[architecture]}`, ...runtime, ...noAutoload];
      // Split dynamic imports into separate chunks, which are loaded only when needed.
      const chunks = ['--splitting', '--minify'];
      const args = ['build', ...target, ...chunks, '--outfile', file, join(dist, entry)];
      execFileSync(bun, args, { stdio: ['ignore', 'ignore', 'inherit'] });
      built.push(file);
    }
  }
  return built;
}
