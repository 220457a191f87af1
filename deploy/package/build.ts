#!/usr/bin/env node
/**
 * `npm run package`: builds executables and packages that need neither Node nor npm, and writes
 * them to `dist-packages/`.
 *
 *   node deploy/package/build.ts [--out FOLDER] [--cache FOLDER]
 *                                     [--architecture x64|arm64|all] [--uncompressed]
 *
 * By default, it builds for this machine's architecture.
 */
import { existsSync, mkdirSync, readdirSync, rmSync, statSync } from 'node:fs';
import { join, relative, resolve } from 'node:path';
import { findProgram, parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { buildNodePrograms } from './build-node-programs.ts';
import { buildDebianPackage } from './debian-package.ts';
import { buildRpmPackage } from './rpm-package.ts';

/** The package formats, each with its required tool and its build function. */
const PACKAGES = [
  ['deb', 'dpkg-deb', buildDebianPackage],
  ['rpm', 'rpmbuild', buildRpmPackage],
] as const;

const root = join(import.meta.dirname, '../..');
const dist = join(root, 'dist');
const DEFAULT_OUT = join(root, 'dist-packages');
const { values } = parseProgramOptions({
  options: {
    out: { type: 'string', default: DEFAULT_OUT },
    cache: { type: 'string', default: join(root, 'dist-packages/runtimes') },
    architecture: { type: 'string', default: process.arch },
    // Tests use this option, because compression is the slowest step.
    uncompressed: { type: 'boolean', default: false },
  },
});
const out = resolve(values.out);
mkdirSync(out, { recursive: true });
const built: string[] = [];
const cache = resolve(values.cache);
const architectures = (['x64', 'arm64'] as const).filter((name) =>
  ['all', name].includes(values.architecture),
);
if (architectures.length === 0) {
  console.error('--architecture must be x64, arm64 or all.');
  process.exit(2);
}
// Remove the packages of earlier builds, because the README installs whatever matches a wildcard.
for (const name of out === DEFAULT_OUT ? readdirSync(out) : []) {
  if (/^weave-net[-_].*\.(deb|rpm)$/.test(name)) rmSync(join(out, name));
}
for (const architecture of architectures) {
  console.error(`Building the packages for ${architecture} …`);
  if (!existsSync(join(dist, `aegis/${architecture}.so`))) {
    console.error(
      `AEGIS-256 was not compiled for ${architecture}, so the router in these packages will use AES-256-GCM.`,
    );
  }
  buildNodePrograms(root, out, architecture, cache);
  const programs = join(out, `weave-linux-${architecture}`);
  built.push(programs);
  for (const [format, tool, buildPackage] of PACKAGES) {
    const target = { architecture, compressed: !values.uncompressed };
    if (findProgram(tool) !== null) built.push(buildPackage(root, programs, out, target));
    else console.error(`Skipping the .${format} package, because ${tool} is not installed.`);
  }
}
for (const file of built) {
  const stats = statSync(file);
  const detail = stats.isDirectory() ? '/' : `  ${(stats.size / 1e6).toFixed(0)} MB`;
  console.log(relative(process.cwd(), file) + detail);
}
